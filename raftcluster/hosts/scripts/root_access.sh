# shellcheck shell=sh
# Print how this user can act as root.

[ "$(id -u)" != 0 ] || { echo root; exit 0; }
command -v sudo >/dev/null || { echo none; exit 0; }
if sudo -k -n sh -c 'exec true' 2>/dev/null; then
    echo free
elif sudo -n true 2>/dev/null; then
    echo limited # Only some programs need no password, or none does until cached credentials expire.
else
    echo password
fi
