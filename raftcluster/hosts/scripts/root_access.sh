# shellcheck shell=sh
# Print how this user can act as root.

[ "$(id -u)" != 0 ] || { echo root; exit 0; }
command -v sudo >/dev/null || { echo none; exit 0; }
if sudo -n true 2>/dev/null; then echo free; else echo password; fi
