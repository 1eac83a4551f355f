"""Shared files and the quarantine while a node of a release without them leads, and after its upgrade."""

from __future__ import annotations

from contextlib import ExitStack

import pytest

from tests.e2e.daemons.postfix import DOMAIN, Postfix
from tests.e2e.mail_hosts.files_hosts import recipients, table
from tests.e2e.mail_hosts.quarantine_hosts import MAIN_CF, MASTER_CF, RECEIVER, QuarantineHosts
from tests.e2e.node import RaftNode
from tests.e2e.quarantine_lines import MARKED_BY_SENDER
from tests.released.releases import BEFORE_0_2, install
from tests.support.helpers import eventually

pytestmark = pytest.mark.nightly(part="mail-hosts")

ANN = f"ann@{DOMAIN}"


@pytest.mark.parametrize("release", BEFORE_0_2)
def test_new_hosts_can_share_tables_and_quarantine_mail_under_an_older_leader(
    release, hosts, system_log, tmp_path, tmp_path_factory
):
    site = QuarantineHosts(hosts, {each: RaftNode(hosts, each, tmp_path) for each in hosts.numbers}, {})
    old, second, third = site.nodes.values()
    old.release = install(release, tmp_path_factory.mktemp("released"))

    def start_new(number):
        site.nodes[number].launch("--quarantine", RECEIVER, "--files", str(tmp_path / f"shared{number}"))
        site.wait(number)

    with ExitStack() as stack:
        for number, node in site.nodes.items():
            site.postfix[number] = Postfix(
                hosts, number, system_log, "permit", main=MAIN_CF + MARKED_BY_SENDER, master=MASTER_CF
            )
            stack.callback(site.postfix[number].close)
            site.postfix[number].start()
            stack.callback(node.stop)
            if node is old:
                old.init()
                old.serve()
            else:
                node.join(old)
                start_new(number)
        site.settle()
        assert "0.1.0" in old.output_of("version")
        second.output_of("transfer", "mx1")

        staff = table(*recipients(100_000))
        put = second.output_of("files", "put", "recipients.table", "-", "--wait", "60", stdin=staff)
        assert (put.count("written"), put.count("no folder")) == (2, 1), put
        site.send(2, "held", ANN)
        (row,) = eventually(lambda: site.held(1), what="the released node lists the message")
        eventually(lambda: site.files(3), what="the third host has a copy")
        assert old.command("quarantine", "release", row["id"], "1").returncode != 0
        third.output_of("quarantine", "release", row["id"], "1")
        site.postfix[3].delivered("held")
        assert second.leader() == "mx1"
        assert second.json_of("status")["cluster_alarms"] == []

        old.stop()
        old.release = None
        start_new(1)
        eventually(lambda: site.files(1), what="the upgraded host has a copy")
        eventually((tmp_path / "shared1/recipients.table").exists, what="the upgraded host has the table")
        assert (tmp_path / "shared1/recipients.table").read_text() == staff
        site.settle()
        second.output_of("verify")
        assert site.deliveries() == [("held", ANN)]
