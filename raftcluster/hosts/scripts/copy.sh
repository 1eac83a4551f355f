# shellcheck shell=sh
# Store the artefact, which is read from standard input as a tar file in base64. Argument 4 is its hash.
# shellcheck source-path=SCRIPTDIR
. ./head.sh

lock
hash=$4
mkdir -p "$prefix/releases"
rm -rf "$release.new"
mkdir "$release.new"
base64 -d | tar -x -C "$release.new"
[ "$(sha256sum <"$release.new/SHA256SUMS" | cut -d' ' -f1)" = "$hash" ] || fail "the received artefact is damaged"
(cd "$release.new/wheels" && sha256sum --quiet -c ../SHA256SUMS >&2) || fail "the received artefact is damaged"
chown -R root:root "$release.new"
rm -rf "$release"
mv "$release.new" "$release"
