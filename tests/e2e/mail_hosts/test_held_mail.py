"""The quarantine of `serve` behind a real Postfix."""

from pathlib import Path

from tests.e2e.daemons.postfix import DOMAIN, SystemLog
from tests.e2e.hosts import Hosts
from tests.e2e.mail_hosts.quarantine_hosts import BODY, RECEIVER, quarantine_hosts
from tests.e2e.quarantine_lines import MARKED_BY_SENDER
from tests.support.helpers import eventually

ANN, BOB = f"ann@{DOMAIN}", f"bob@{DOMAIN}"


def test_quarantined_mail_can_be_released_after_the_receiving_node_dies(
    hosts: Hosts, system_log: SystemLog, tmp_path: Path
) -> None:
    with quarantine_hosts(hosts, system_log, tmp_path, MARKED_BY_SENDER) as site:
        site.send(1, "held", ANN, BOB)
        eventually(lambda: site.files(2) and not site.queued(), what="the second host has a copy")
        site.nodes[1].kill()
        site.send(1, "ordinary", BOB, header="")
        site.send(1, "meanwhile", ANN)
        site.postfix[1].delivered("ordinary")
        eventually(lambda: "status=deferred" in site.postfix[1].log(), what="marked mail waits for the node")

        (row,) = site.held(2)
        assert (row["node"], row["first"], row["recipients"]) == ("mx1", ANN, 2)
        assert f"To: boss@{DOMAIN}" in site.nodes[3].output_of("quarantine", "show", row["id"], "--headers")
        assert RECEIVER in site.nodes[2].output_of("status")
        site.nodes[2].output_of("quarantine", "release", row["id"], "1")
        assert BODY.replace("\r", "") in site.postfix[2].delivered("held")

        site.start(1)
        eventually(lambda: not site.queued(), what="the mail that has waited is held")
        assert len(site.held(1)) == 2
        assert site.deliveries() == [("held", ANN), ("ordinary", BOB)]
