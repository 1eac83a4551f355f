"""Stand-ins for `postmap` and `postconf`, with the exit codes and warnings of Postfix 3.7.

The tests in tests/e2e/mail_hosts use the real programs.
"""

import shutil
from pathlib import Path

import pytest

from raftcluster.mail import postconf

POSTMAP = """\
#!/bin/sh
for last; do :; done
file=${last#*:}
echo "postmap: warning: /etc/postfix/main.cf, line 9: overriding earlier entry: x=hash:/var/lib/${file#./}" >&2
[ "${last%%:*}" != pcre ] || { echo "postmap: fatal: unsupported dictionary type: pcre" >&2; exit 1; }
awk -v f="$file" 'NF == 1 && !/^#/ {print "postmap: warning: " f ", line " NR ": expected format: \
key whitespace value"}' "$file" >&2
[ "$1" != -q ] || exit 1
umask 077
cat "$file" > "$file.db"
"""
POSTCONF = """\
#!/bin/sh
cat "$0$1"
"""


@pytest.fixture
def tools(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The only folder with programs. `postconf` prints the files `postconf-x`, `-xP` and `-M` there."""
    folder = tmp_path / "bin"
    folder.mkdir()
    for name in ("awk", "cat", "cp"):
        (folder / name).symlink_to(str(shutil.which(name)))
    settings = {"postconf-x": "", "postconf-xP": "", "postconf-M": ""}
    for name, text in {"postmap": POSTMAP, "postconf": POSTCONF, **settings}.items():
        (folder / name).write_text(text)
        (folder / name).chmod(0o755)
    monkeypatch.setenv("PATH", str(folder))
    monkeypatch.setattr(postconf, "SYSTEM_PATH", str(folder))
    return folder
