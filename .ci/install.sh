# shellcheck shell=sh
# Installs what `./run` needs: Debian packages, as root or through sudo, and a virtual environment in .venv.
# If it cannot install a package, it says what is missing and exits with 3.
venv=${RAFTCLUSTER_VENV:-.venv} # `./run test oldest` and the fuzzer have a second one.

say() { echo "./run: $*" >&2; }

base_of() { # INTERPRETER: prints its path outside any virtual environment; nothing if it is missing or too old
    "$1" -I -c 'import os, sys; sys.version_info < (3, 14) or print(os.path.realpath(sys._base_executable))' 2>/dev/null
}

present() { # COMMAND|PATH
    case $1 in
        /*) [ -e "$1" ] ;;
        *) command -v "$1" >/dev/null ;;
    esac
}

listed() { # GROUP...: prints what packages.txt lists for them, one need on each line
    for group; do sed -n "s/^$group  *//p" .ci/packages.txt; done | tr ' ' '\n' | sort -u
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
    for candidate in "${PYTHON:-python3.15}" "${PYTHON:-python3}" "${PYTHON:-python3.14}"; do
        python=$(base_of "$candidate") && [ -n "$python" ] && return 0
    done
    say "Python 3.14 or later is needed${PYTHON:+, which PYTHON=$PYTHON is not}. Install it, and name it: PYTHON=/path/to/python3 ./run ..."
    exit 3
}

need_python() { # [GROUP...]: installs their packages, and sets $python to an interpreter that can make a virtual environment
    require_python
    "$python" -c 'import ensurepip' 2>/dev/null ||
        { say "$python has no module ensurepip. Install its venv package, or name another in PYTHON."; exit 3; }
    install_packages python "$@"
}

install_locked() { # ENVIRONMENT ARGUMENTS OF PIP: installs the versions that constraints.txt pins
    environment=$1
    shift
    "$environment/bin/python" -m pip install -qq --disable-pip-version-check \
        --constraint constraints.txt --build-constraint constraints.txt "$@" >&2
}

lock() { # [OPTIONS OF UV]
    # uv gets an environment of its own, because .venv cannot be made while the pins disagree with pyproject.toml.
    need_python
    "$python" -m venv --clear build/lock
    install_locked build/lock uv
    all_groups=$("$python" -c 'import tomllib; print(*tomllib.load(open("pyproject.toml", "rb"))["dependency-groups"])')
    for group in $all_groups; do set -- --group "$group" "$@"; done
    build/lock/bin/uv pip compile pyproject.toml --quiet --all-extras --universal --python "$python" --python-version 3.14 \
        --no-annotate --no-emit-package raftcluster --custom-compile-command './run lock' --output-file constraints.txt "$@"
    # The resolver goes by the Pythons that a package claims, and may pin a version that has no file for this one.
    build/lock/bin/uv pip install --quiet --dry-run --python build/lock --requirement constraints.txt
}

stamps() { # NAMES: the files that hold the $state in which each of these extras and dependency groups was installed
    echo "$1" | tr , '\n' | sed "s|^|$venv/ready-|"
}

is_installed() { # NAMES
    for stamp in $(stamps "$1"); do
        [ "$(cat "$stamp" 2>/dev/null)" = "$state" ] || return 1
    done
}

prepare() { # [GROUP...]: installs this checkout, and what packages.txt lists for them; a second time it takes a moment
    need_python "$@"
    extras=$(listed python "$@" | sed -n 's/^+//p' | paste -sd ,)
    dependency_groups=$(listed "$@" | sed -n 's/^@/--group=/p')
    names=$(listed python "$@" | sed -n 's/^[+@]//p' | paste -sd ,)
    state=$({
        find pyproject.toml setup.py raftcluster storage transport -name '*.toml' -o -name setup.py -o -name version.py -o -name '*.pxd' |
            sort | sed 's/\(.*\)\.pxd$/& \1.py/' | xargs cat constraints.txt # A .pxd file stands for a compiled module.
        echo "$python"
        "$python" -VV
        pwd
        present gcc && echo compiler
    } | sha256sum)
    is_installed "$names" && return 0
    (
        ! command -v flock >/dev/null || flock 9
        is_installed "$names" && exit 0
        say "setting up $venv ($names) with $("$python" -V), $python"
        if [ -f "$venv/pyvenv.cfg" ] && [ "$(base_of "$venv/bin/python")" != "$python" ]; then
            say "replacing the $venv of another interpreter"
            rm -rf "$venv.old"
            mv "$venv" "$venv.old"
            trap 'rm -rf "$venv"; mv "$venv.old" "$venv"; say "the previous $venv is restored"' EXIT
            trap 'exit 130' HUP INT TERM
        fi
        for other in "$venv"/ready-*; do # they stand for a build of the extension that is replaced now
            [ "$(cat "$other" 2>/dev/null)" = "$state" ] || rm -f "$other"
        done
        [ -z "$(cat "$venv"/ready-* 2>/dev/null)" ] || export RAFTCLUSTER_BUILD=no
        "$python" -m venv "$venv"
        # shellcheck disable=SC2086
        install_locked "$venv" --editable ".[$extras]" $dependency_groups
        for stamp in $(stamps "$names"); do echo "$state" >"$stamp"; done
        trap - EXIT
        rm -rf "$venv.old"
    ) 9>.venv.lock
}
