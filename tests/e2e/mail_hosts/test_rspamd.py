"""The quarantine behind a real rspamd, at two hosts."""

from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.e2e.daemons.postfix import DOMAIN, SystemLog
from tests.e2e.daemons.rspamd import MILTER_PORT, start_rspamd
from tests.e2e.hosts import Hosts
from tests.e2e.mail_hosts.quarantine_hosts import quarantine_hosts
from tests.e2e.quarantine_lines import MAIN_LINES
from tests.support.helpers import eventually

pytestmark = pytest.mark.nightly(part="mail-hosts")

ANN, BOB = f"ann@{DOMAIN}", f"bob@{DOMAIN}"
MARKED_BY_RSPAMD = f"smtpd_milters = inet:127.0.0.1:{MILTER_PORT}\n{MAIN_LINES}"


def test_spam_flagged_by_rspamd_is_not_quarantined_again_after_release(
    hosts: Hosts, system_log: SystemLog, tmp_path: Path
) -> None:
    with ExitStack() as stack:
        for number in (1, 2):
            stack.callback(start_rspamd(hosts, number, tmp_path / f"rspamd{number}").stop)
        site = stack.enter_context(quarantine_hosts(hosts, system_log, tmp_path, MARKED_BY_RSPAMD))
        eventually(lambda: all(hosts.listens(n, MILTER_PORT, at="127.0.0.1") for n in (1, 2)), what="rspamd listens")

        site.send(1, "minutes", BOB, header="")
        site.send(1, "your lottery prize", ANN, header="")
        assert "X-Spam" not in site.postfix[1].delivered("minutes")
        eventually(lambda: site.files(2) and not site.queued(), what="the second host has a copy")
        assert site.deliveries() == [("minutes", BOB)]
        site.nodes[1].kill()

        (row,) = site.held(2)
        site.nodes[2].output_of("quarantine", "release", row["id"], "1")
        assert site.postfix[2].delivered("your lottery prize").count("\nX-Released-Spam: Yes\n") == 1
        eventually(lambda: not site.queued(), what="the queues are empty")
        assert site.deliveries() == [("minutes", BOB), ("your lottery prize", ANN)]
        assert len(site.held(2)) == 1, "the released message is not held again"
        scans = [(tmp_path / f"rspamd{number}" / "log").read_text().count("LOTTERY(") for number in (1, 2)]
        assert scans == [1, 0]
