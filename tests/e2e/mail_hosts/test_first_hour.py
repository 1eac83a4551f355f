"""An administrator's first hour, with all parts together. It prints the commands and their output."""

import smtplib
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from tests.e2e.daemons.postfix import DOMAIN, Postfix
from tests.e2e.mail_hosts.forming_hosts import LISTED, forming_hosts
from tests.e2e.mail_hosts.quarantine_hosts import MAIN_CF, MASTER_CF, RECEIVER, QuarantineHosts
from tests.e2e.node import RaftNode
from tests.e2e.quarantine_lines import MARKED_BY_SENDER
from tests.support.helpers import eventually

pytestmark = pytest.mark.nightly(part="mail-hosts")

ANN, BOB = f"ann@{DOMAIN}", f"bob@{DOMAIN}"


def test_new_cluster_replicates_postfix_tables_and_quarantined_mail(system_log, tmp_path, monkeypatch):
    with forming_hosts(tmp_path) as forming, ExitStack() as stack:
        site = QuarantineHosts(forming.hosts, {each: RaftNode(forming.hosts, each, tmp_path) for each in LISTED}, {})

        def type_at(number, *words):
            output = site.nodes[number].output_of(*words)
            print(f"mx{number}# raftcluster {' '.join(words)}\n{output}", end="")
            return output

        shared = Path(stack.enter_context(TemporaryDirectory()))  # Postfix's delivery agent cannot enter `tmp_path`.
        shared.chmod(0o755)
        monkeypatch.chdir(tmp_path)
        monkeypatch.setenv("RAFTCLUSTER_QUARANTINE", RECEIVER)
        for number in reversed(LISTED):
            monkeypatch.setenv("RAFTCLUSTER_FILES", str(shared / f"mx{number}"))
            forming.start(number)
        forming.formed()
        type_at(1, "members")

        (tmp_path / "recipients").write_text(f"{BOB} box\n")
        type_at(1, "files", "put", "recipients.table", "recipients")
        for number in LISTED:
            table = f"virtual_mailbox_maps = hash:{shared}/mx{number}/recipients.table\n"
            main = MAIN_CF + MARKED_BY_SENDER + table
            site.postfix[number] = Postfix(forming.hosts, number, system_log, "permit", main=main, master=MASTER_CF)
            stack.callback(site.postfix[number].close)
            site.postfix[number].start()
        with pytest.raises(smtplib.SMTPRecipientsRefused):
            site.send(3, "too early", ANN)
        (tmp_path / "recipients").write_text(f"{ANN} box\n{BOB} box\n")
        type_at(2, "files", "put", "recipients.table", "recipients", "--reason", "Ann")

        site.send(3, "Invoice", ANN)
        (row,) = eventually(lambda: site.held(1), what="the first host lists the message")
        assert row["id"] in type_at(1, "quarantine", "list", "--recipient", "ann")
        type_at(1, "quarantine", "release", row["id"], "1")
        site.postfix[1].delivered("Invoice")
        assert site.deliveries() == [("Invoice", ANN)]
        eventually(lambda: row["id"] in site.nodes[2].output_of("audit"), what="the release is audited")
