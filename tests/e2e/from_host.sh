# shellcheck shell=sh
# What a bare Debian gets from the host that runs the tests. Other scripts source this file.

mirror() { # prints the first one of this host's apt sources
    cat /etc/apt/sources.list /etc/apt/sources.list.d/*.sources /etc/apt/sources.list.d/*.list 2>/dev/null |
        grep -Eo '^(URIs:|deb ).*' | grep -Eo '[a-z]+://[^] ]+' | head -n 1
}

copy_package_settings() { # ROOT: copies there the files that lead apt and pip to this host's package sources
    for path in /etc/apt /etc/pip.conf /etc/xdg/pip /root/.config/pip /etc/ssl/certs/ca-certificates.crt \
        /usr/local/share/ca-certificates /etc/resolv.conf /etc/hosts; do
        [ -e $path ] || continue
        mkdir -p "$1$(dirname $path)"
        cp -RLp $path "$1$(dirname $path)/"
    done
}

package_variables() { # prints the environment variables that do the same
    env | grep -Ei '^(https?_proxy|no_proxy|all_proxy|pip_[a-z_]+|ssl_cert_file|requests_ca_bundle)=' || :
}

copy_python() { # ROOT: installs the tests' interpreter $PYTHON there, because Debian's is too old
    mkdir -p "$1/opt" "$1/usr/local/bin"
    cp -a "$("$PYTHON" -c 'import sys; print(sys.base_prefix)')/." "$1/opt/python"
    for name in python3 python3.15; do ln -s /opt/python/bin/python3 "$1/usr/local/bin/$name"; done
}

copy_project() { # CHECKOUT FOLDER: copies $COMMIT, by default HEAD; outside a clone, the files that are there
    mkdir -p "$2"
    if [ -n "${COMMIT-}" ] || git -C "$1" rev-parse HEAD >/dev/null 2>&1; then
        git -C "$1" archive "${COMMIT:-HEAD}" | tar -x -C "$2"
    else
        tar -c -C "$1" --exclude=./.venv --exclude=__pycache__ . | tar -x -C "$2"
    fi
}
