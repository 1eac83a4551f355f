"""Hosts with a real Postfix that has the lines of docs/mail/shared-tables.md, and a node that does not run as root."""

import re
import shutil
import smtplib
import string
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from random import Random

from tests.e2e.daemons.postfix import DOMAIN, PORT, Postfix, SystemLog
from tests.e2e.hosts import Hosts
from tests.e2e.node import RaftNode, settle
from tests.support import checkout
from tests.support.helpers import SEED

USER = "daemon"
IS_PUBLIC = all(each.stat().st_mode & 0o001 for each in (checkout.ROOT, *checkout.ROOT.parents))
RIGHTS = "+net_admin" if IS_PUBLIC else "+net_admin,+dac_read_search"
"""The service's capability for its firewall, and that to read a checkout in root's home."""
AS_USER = f"setpriv --reuid {USER} --regid {USER} --clear-groups --inh-caps {RIGHTS} --ambient-caps {RIGHTS}".split()
NO_CLIENT = "192.0.2.0/24 REJECT\n"


def table(*users: str) -> str:
    return "".join(f"{user}@{DOMAIN} box\n" for user in users)


class FilesHost(RaftNode):
    def __init__(self, hosts: Hosts, number: int, folder: Path, log: SystemLog) -> None:
        super().__init__(hosts, number, folder)
        self.shared = folder / f"shared{number}"
        (lines,) = re.findall(r"```\n(shared = [^`]*)```", (checkout.ROOT / "docs/mail/shared-tables.md").read_text())
        lines = lines.replace("/var/lib/raftcluster-files", str(self.shared))
        lines += "virtual_mailbox_maps = $relay_recipient_maps\nsmtpd_error_sleep_time = 0\n"
        lines += "smtpd_client_connection_count_limit = 0\n"
        lines += "in_flow_delay = 0\n"  # Or each question takes a second, once 100 have brought no mail.
        self.postfix = Postfix(hosts, number, log, "permit", main=lines)

    def words(self, *arguments: str) -> list[str]:
        variables = [f"MAIL_CONFIG={self.postfix.configuration}", f"RAFTCLUSTER_FILES={self.shared}"]
        return [*AS_USER, "env", *variables, "RAFTCLUSTER_NAMESERVERS=none", *super().words(*arguments)]

    def put(self, name: str, text: str, *more: str) -> subprocess.CompletedProcess[str]:
        return self.command("files", "put", name, "-", *more, stdin=text)

    def answer(self, user: str) -> int:
        """Postfix's reply code for this recipient, on a new connection."""
        with self._hosts.inside(self._number):
            client = smtplib.SMTP(self._hosts.address(self._number), PORT, "client.test", timeout=60)
        with client:
            client.helo()
            client.mail("sender@shop.test")
            return client.rcpt(f"{user}@{DOMAIN}")[0]


@contextmanager
def sharing(count: int, log: SystemLog, recipients: str) -> Iterator[list[FilesHost]]:
    """A cluster whose hosts have these `recipients`, and have answered none yet."""
    with ExitStack() as stack:
        # Not pytest's tmp_path, which is for root alone.
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="raftcluster-files-")))
        shutil.chown(folder, USER)
        folder.chmod(0o755)
        hosts = stack.enter_context(Hosts(count))
        everyone = [FilesHost(hosts, number, folder, log) for number in hosts.numbers]
        first = everyone[0]
        for each in everyone:
            stack.callback(each.postfix.close)
            stack.callback(each.stop)
            each.postfix.launch()
            if each is first:
                each.init()
            else:
                each.join(first)
            each.serve()
        settle(each.directory for each in everyone)
        for name, text in {"recipients.table": recipients, "clients.cidr": NO_CLIENT}.items():
            done = first.put(name, text, "--wait", "60")
            assert done.stdout.count("written") == count, done.stdout + done.stderr
        for each in everyone:
            each.postfix.wait()
        yield everyone


def recipients(count: int) -> list[str]:
    random = Random(SEED)
    return sorted({"".join(random.choices(string.ascii_lowercase, k=10)) for _ in range(count)})
