"""`verify`, `quarantine show` and `quarantine release` report the actual state of each message's copies."""

import json
import re
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

import raftcluster
from raftcluster import Damaged, Service
from raftcluster.assembly.client import Client
from raftcluster.mail.quarantine import limits
from raftcluster.mail.quarantine.copies import census, copies
from raftcluster.mail.quarantine.envelope import Envelope
from tests.support.clusters import Cluster
from tests.support.commands import run
from tests.support.helpers import eventually

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]


class HoldingNodes:
    """Three hosts with three held messages. Commands go to the first host."""

    def __init__(self, cluster: Cluster, stack: ExitStack) -> None:
        self.cluster = cluster
        self.names = [node.name for node in cluster]
        keeper = cluster[0]._mail.quarantine.held_mail
        assert keeper is not None
        envelope = Envelope("a@example.net")
        envelope.rcpt("b@example.org")
        self.ids = [keeper.hold(envelope, b"Subject: %d\r\n\r\n" % number) for number in range(3)]
        eventually(
            lambda: all(file.exists() for message_id in self.ids for file in self.files(message_id)), what="the copies"
        )
        cluster.stop(0)
        options: dict[str, Any] = {"quarantine": ("127.0.0.1", 0), "nameservers": "none", "ready_seconds": 60}
        self.node: raftcluster.Node = stack.enter_context(Service(cluster.path(0), policy=None, **options)).node
        eventually(lambda: self.verify()[0] == 0, what="all members answer")

    def files(self, message_id: str) -> list[Path]:
        return [self.cluster.path(number) / "quarantine" / message_id for number in range(3)]

    def run(self, *words: str) -> Any:
        return run(self.cluster.path(0), *words)

    def verify(self) -> tuple[int, dict[str, Any]]:
        done = self.run("verify", "--json")
        return done.returncode, json.loads(done.stdout or "{}").get("held_mail")

    def intact(self, message_id: str) -> str:
        return str(re.findall(r"(?m)^intact +(\S+)$", self.run("quarantine", "show", message_id).stdout)[0])


@pytest.fixture
def site(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[HoldingNodes]:
    monkeypatch.setattr(copies, "QUARANTINE_RETRY_SECONDS", 0.05)
    monkeypatch.setattr(census, "_PAGE_MESSAGES", 2)
    monkeypatch.setattr(census, "_ROWS", 1)
    monkeypatch.setattr(limits, "QUARANTINE_COPY_SECONDS", 0.0)
    with Cluster(tmp_path, 3, quarantine=("127.0.0.1", 0)) as cluster, ExitStack() as stack:
        yield HoldingNodes(cluster, stack)


@pytest.mark.nightly
def test_verify_reports_corrupt_and_lost_messages(site: HoldingNodes, monkeypatch: pytest.MonkeyPatch) -> None:
    mended, lost, ruined = site.ids
    assert site.verify()[1]["hosts"] == {name: {"intact": 3} for name in site.names}
    assert site.intact(lost) == "yes"

    genuine = site.files(mended)[0].read_bytes()
    site.files(mended)[1].write_bytes(genuine.upper())
    site.files(mended)[2].unlink()
    with monkeypatch.context() as patch:
        patch.setattr(copies.Copies, "_repair", lambda self: None)
        code, mail = site.verify()
    assert code == Damaged.exit_code
    assert mail["damaged"] == {site.names[1]: [mended]}
    assert mail["examples"] == {"single": [mended], "lost": [], "unknown": []}
    eventually(lambda: site.verify()[0] == 0 and site.files(mended)[2].exists(), what="the files are replaced")
    assert [file.read_bytes() for file in site.files(mended)] == [genuine] * 3

    for file in site.files(lost):
        file.unlink()
    for file in site.files(ruined):
        file.write_bytes(b"other bytes")
    done = site.run("verify")
    assert done.returncode == Damaged.exit_code
    assert f"with no intact copy: 2, such as {' '.join(sorted([lost, ruined]))}\n" in done.stdout
    assert site.node.verify().verdict == "damaged"
    assert Client(site.cluster.path(0) / "control.sock").verify().verdict == "damaged"
    assert [site.intact(message_id) for message_id in site.ids] == ["yes", "no", "no"]
    assert "the message is lost" in site.run("quarantine", "release", lost, "1").stderr
    eventually(lambda: site.node.status()["quarantine"]["damaged"] == 1, what="the status counts the damaged file")
    eventually(lambda: site.node.status()["quarantine"]["missing"] == 1, what="the status counts the lost message")

    eventually(lambda: ruined in site.cluster[1]._mail.quarantine.held_mail.copies._saved_damage)
    site.cluster.stop(1)
    site.cluster.start(1)
    eventually(lambda: site.cluster[1].status()["quarantine"]["damaged"] == 1, what="a restart forgets no damage")

    site.node.quarantine.discard(ruined)
    eventually(lambda: site.node.status()["quarantine"]["damaged"] == 0, what="a discard ends the damage")
    site.cluster.stop(2)
    assert site.intact(lost) == "-"
    assert f"start {site.names[2]}" in site.run("quarantine", "release", lost, "1").stderr
    page = Client(site.cluster.path(0) / "control.sock").call("quarantine.census")
    assert (page["lost"], page["unknown"], page["silent"]) == ([], [lost], [site.names[2]])


def test_messages_are_not_evicted_when_only_the_smallest_host_is_full(site: HoldingNodes) -> None:
    small = site.cluster[1]
    small.quarantine.configure({"when_full": "evict"})
    small._mail.quarantine.held_mail.store.limit = small._mail.quarantine.held_mail.store.size
    small._mail.quarantine.held_mail.room.make_room(0, 30.0)
    assert site.verify()[1]["messages"] == 3
    assert "give all hosts the same --quarantine-size" in small.status()["alarms"]["quarantine-full"]
