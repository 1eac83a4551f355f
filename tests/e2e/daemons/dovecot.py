"""A real Dovecot that takes mail by LMTP for any user, and has the usual Sieve rule for spam."""

import shutil
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final, NamedTuple

from tests.e2e.hosts import Hosts
from tests.support.helpers import eventually

PORT: Final = 24
START_SECONDS: Final = 60.0
CONFIGURATION: Final = """\
base_dir = {home}/run
state_dir = {home}/state
log_path = /dev/stderr
protocols = lmtp
ssl = no
mail_location = maildir:~/Maildir
mail_fsync = never
auth_username_chars =
passdb {{
  driver = static
  args = nopassword
}}
userdb {{
  driver = static
  args = uid=nobody gid=nogroup home={home}/users/%u allow_all_users=yes
}}
service lmtp {{
  inet_listener lmtp {{
    address = 127.0.0.1
    port = {port}
  }}
}}
protocol lmtp {{
  mail_plugins = sieve
}}
plugin {{
  sieve_before = {home}/users/junk.sieve
}}
"""
SIEVE: Final = """\
require ["fileinto", "mailbox"];
if anyof (
    header :contains "X-Spam" "Yes",
    header :contains "X-Spam-Flag" "YES",
    header :matches "X-Spam-Status" "Yes*",
    header :contains "X-Spam-Level" "**********"
) {
    fileinto :create "Junk";
}
"""


class Stored(NamedTuple):
    """A message in a mailbox."""

    user: str
    folder: str
    content: bytes


class Dovecot:
    """The mailboxes of a running Dovecot."""

    def __init__(self, users: Path) -> None:
        self._users = users

    def take(self) -> list[Stored]:
        """Remove all messages from the mailboxes, and return them in the order of their users."""
        found = []
        for path in self._users.glob("*/Maildir/**/new/*"):
            user, _, folder, *_ = path.relative_to(self._users).parts
            found.append(Stored(user, "INBOX" if folder == "new" else folder.removeprefix("."), path.read_bytes()))
            path.unlink()
        return sorted(found)


@contextmanager
def dovecot(hosts: Hosts, number: int) -> Iterator[Dovecot]:
    """Run Dovecot on a host."""
    with ExitStack() as stack:
        home = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="raftcluster-dovecot-")))
        home.chmod(0o755)
        users = home / "users"
        users.mkdir()
        shutil.chown(users, "nobody")
        (users / "junk.sieve").write_text(SIEVE)
        (home / "dovecot.conf").write_text(CONFIGURATION.format(home=home, port=PORT))
        isolated = ["unshare", "--pid", "--fork", "--kill-child"]
        child = hosts.start(number, "dovecot", [*isolated, "dovecot", "-Fc", f"{home}/dovecot.conf"], home / "log")
        stack.callback(child.kill)
        eventually(lambda: child.alive() and hosts.listens(number, PORT, at="127.0.0.1"), START_SECONDS, "Dovecot")
        yield Dovecot(users)
