# shellcheck shell=sh
# Installs what `./run` needs: Debian packages, as root or through sudo, and a virtual environment in .venv.
# If it cannot install a package, it says what is missing and exits with 3.
python=

say() { echo "./run: $*" >&2; }

about() { # INTERPRETER LINE: 1 its rank, 2 its path, 3 its description; nothing if it is missing or too old
    "$1" -I benchmarks/support/interpreter.py 2>/dev/null | sed -n "$2p"
}

choose_python() { # sets $python; fails if there is none yet
    [ -z "$python" ] || return 0
    highest=0
    for candidate in "${PYTHON:-python3}" "${PYTHON:-/usr/bin/python3}"; do
        rank=$(about "$candidate" 1)
        if [ "${rank:-0}" -gt "$highest" ]; then highest=$rank python=$candidate; fi
    done
    if [ -z "$python" ] && [ -n "${PYTHON-}" ]; then
        say "PYTHON=$PYTHON is not Python 3.11 or later. Name another interpreter, or unset PYTHON."
        exit 3
    fi
    [ -n "$python" ] && python=$(about "$python" 2)
}

in_python() { # CODE: an interpreter that is too old runs it, too, because no package would help
    choose_python || :
    "${python:-python3}" -c "$1" 2>/dev/null
}

present() { # COMMAND|MODULE|PATH
    case $1 in
        python3) in_python pass ;;
        ensurepip) in_python 'import ensurepip' ;;
        Python.h) in_python 'import os, sysconfig; os.stat(sysconfig.get_path("include") + "/Python.h")' ;;
        /*) [ -e "$1" ] ;;
        *) command -v "$1" >/dev/null ;;
    esac
}

listed() { # GROUP...: prints what packages.txt lists for them, one need on each line
    for group; do sed -n "s/^$group  *//p" packages.txt; done | tr ' ' '\n' | sort -u
}

install_packages() { # GROUP...
    missing='' signs=''
    for item in $(listed "$@" | grep -v '^[+@]'); do
        present "${item#*=}" || missing="$missing ${item%%=*}" signs="$signs ${item#*=}"
    done
    [ -n "$missing" ] || return 0
    if ! present apt-get; then
        say "install these programs and files, then try again:$signs"
        say "Debian has them in these packages:$missing"
        exit 3
    fi
    line="apt-get update && DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends$missing"
    if [ "$(id -u)" = 0 ]; then
        as_root=
    elif command -v sudo >/dev/null && { sudo -n true 2>/dev/null || { [ -t 0 ] && sudo -v; }; }; then
        as_root=sudo
    else
        say "not installed:$missing. Have this line run as root, then try again:"
        echo "$line"
        exit 3
    fi
    say "installing$missing"
    python= # the packages may change the choice
    # shellcheck disable=SC2086
    output=$(
        # What is installed here is for tests that start their own instances: no service may start by itself.
        policy=/usr/sbin/policy-rc.d
        exec 2>&1
        if [ ! -e $policy ]; then
            trap '$as_root rm -f $policy' EXIT
            printf '#!/bin/sh\nexit 101\n' | $as_root install -m 755 /dev/stdin $policy
        fi
        $as_root apt-get -o DPkg::Lock::Timeout=300 -qq update &&
            $as_root env DEBIAN_FRONTEND=noninteractive apt-get -o DPkg::Lock::Timeout=300 -qq \
                install -y --no-install-recommends $missing </dev/null
    ) || {
        status=$?
        echo "$output" >&2
        say "the installation has failed, see above"
        exit $status
    }
}

require_python() { # sets $python, or exits 3
    choose_python || { say "Python 3.11 or later is needed. Install it, and name it: PYTHON=/path/to/python3 ./run ..."; exit 3; }
}

need_python() { # [GROUP...]: installs their packages, and sets $python to an interpreter that can make a virtual environment
    install_packages python "$@"
    require_python
    present ensurepip || { say "$python has no module ensurepip. Install its venv package, or name another in PYTHON."; exit 3; }
}

install_locked() { # ENVIRONMENT ARGUMENTS OF PIP: installs the versions that constraints.txt pins
    environment=$1
    shift
    # Unlike an option, the variables also hold for Cython and setuptools. Older pips read the first there, newer the second.
    # Without PEP 517, an older pip builds pysyncobj with whichever setuptools is installed, and omits its license.
    PIP_USE_PEP517=1 PIP_CONSTRAINT=constraints.txt PIP_BUILD_CONSTRAINT=constraints.txt \
        "$environment/bin/python" -m pip install -qq --disable-pip-version-check "$@" >&2
}

requirements() { # ENVIRONMENT [DEPENDENCY GROUP...]: prints what these groups of pyproject.toml ask for
    # Debian 12's pip has no --group. It is not upgraded, so that the tests install with the pip that users have.
    environment=$1
    shift
    [ $# -gt 0 ] || return 0
    install_locked "$environment" dependency-groups
    "$environment/bin/python" -m dependency_groups "$@"
}

lock() { # [OPTIONS OF UV]
    # uv gets an environment of its own, because .venv cannot be made while the pins disagree with pyproject.toml.
    need_python
    "$python" -m venv --clear build/lock
    install_locked build/lock dependency-groups uv
    all_groups=$(build/lock/bin/python -m dependency_groups --list)
    for group in $all_groups; do set -- --group "$group" "$@"; done
    build/lock/bin/uv pip compile pyproject.toml --quiet --all-extras --universal --python "$python" --python-version 3.11 \
        --no-annotate --no-emit-package raftcluster --custom-compile-command './run lock' --output-file constraints.txt "$@"
    # The resolver goes by the Pythons that a package claims, and may pin a version that has no file for this one.
    build/lock/bin/uv pip install --quiet --dry-run --python build/lock --requirement constraints.txt
}

stamps() { # NAMES: the files that hold the $state in which each of these extras and dependency groups was installed
    echo "$1" | tr , '\n' | sed 's|^|.venv/ready-|'
}

is_installed() { # NAMES
    for stamp in $(stamps "$1"); do
        [ "$(cat "$stamp" 2>/dev/null)" = "$state" ] || return 1
    done
}

prepare() { # [GROUP...]: installs this checkout, and what packages.txt lists for them; a second time it takes a moment
    need_python "$@"
    extras=$(listed python "$@" | sed -n 's/^+//p' | paste -sd ,)
    dependency_groups=$(listed "$@" | sed -n 's/^@//p')
    names=$(listed python "$@" | sed -n 's/^[+@]//p' | paste -sd ,)
    state=$({
        find pyproject.toml setup.py raftcluster storage transport -name '*.toml' -o -name setup.py -o -name version.py -o -name '*.pxd' |
            sort | sed 's/\(.*\)\.pxd$/& \1.py/' | xargs cat constraints.txt # A .pxd file stands for a compiled module.
        echo "$python"
        "$python" -VV
        pwd
        present gcc && present Python.h && echo compiler
    } | sha256sum)
    is_installed "$names" && return 0
    (
        ! command -v flock >/dev/null || flock 9
        is_installed "$names" && exit 0
        say "setting up .venv ($names) with Python $(about "$python" 3)"
        if [ -f .venv/pyvenv.cfg ] && [ "$(about .venv/bin/python 2)" != "$python" ]; then
            say "replacing the .venv of another interpreter"
            rm -rf .venv.old
            mv .venv .venv.old
            trap 'rm -rf .venv; mv .venv.old .venv; say "the previous .venv is restored"' EXIT
            trap 'exit 130' HUP INT TERM
        fi
        for other in .venv/ready-*; do # they stand for a build of the extension that is replaced now
            [ "$(cat "$other" 2>/dev/null)" = "$state" ] || rm -f "$other"
        done
        [ -z "$(cat .venv/ready-* 2>/dev/null)" ] || export RAFTCLUSTER_BUILD=no
        "$python" -m venv .venv
        # shellcheck disable=SC2086
        requirements .venv $dependency_groups >.venv/requirements.txt
        install_locked .venv --editable ".[$extras]" --requirement .venv/requirements.txt
        for stamp in $(stamps "$names"); do echo "$state" >"$stamp"; done
        trap - EXIT
        rm -rf .venv.old
    ) 9>.venv.lock
}
