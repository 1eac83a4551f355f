"""A call says that something does not exist only if it knows. What a node has, it shows even without a quorum."""

import asyncio
import hashlib
import io
import json
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from typing import NamedTuple

import pytest
from click.testing import CliRunner

from raftcluster import Envelope, Incomplete, Node, Rejected, Unavailable, UnknownMessage
from raftcluster.cli.main import main
from raftcluster.internal.machines import absence
from raftcluster.testing import Cluster
from tests.support.builders import make_control_server
from tests.support.counter import Counter
from tests.support.helpers import PATIENCE_SECONDS

pytestmark = pytest.mark.slow

MESSAGE = b"Subject: hello\r\n\r\nhello\r\n"


class Site(NamedTuple):
    """A cluster whose node 2 is cut off. It knows the message `old`, but not the message `new`."""

    cluster: Cluster
    old: str
    new: str


def hold(node: Node) -> str:
    envelope = Envelope("anna@example.net")
    envelope.rcpt("ben@example.org")
    digest = hashlib.sha256(MESSAGE).digest()
    return node.quarantine.capture(envelope, digest=digest, size=len(MESSAGE), reference="m", deadline=PATIENCE_SECONDS)


@pytest.fixture(scope="module")
def site() -> Iterator[Site]:
    with closing(Cluster(3, Counter, replay=False)) as cluster:
        for node in cluster:
            node.quarantine.attach(bytes(range(32)), lambda _: io.BytesIO(MESSAGE))
        old = hold(cluster[0])
        assert cluster[2].quarantine.show(old).id == old, "a node that is behind catches up"
        cluster.partition([0, 1], [2])
        with closing(make_control_server(cluster[2], cluster.path(2) / "control.sock")) as server:
            server.start()
            yield Site(cluster, old, hold(cluster[0]))


@pytest.mark.parametrize("call", ["show", "describe", "headers", "is_malware"])
def test_message_is_unknown_only_if_a_quorum_confirms_it(
    site: Site, call: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    connected, cut_off = (getattr(site.cluster[number].quarantine, call) for number in (1, 2))
    with pytest.raises(UnknownMessage):
        connected(site.cluster[1].quarantine.new_id())
    assert cut_off(site.old) == connected(site.old)
    monkeypatch.setattr(absence, "CONFIRM_SECONDS", 0.1)
    with pytest.raises(Unavailable, match=r"holds no message .*, but no quorum confirms that"):
        cut_off(site.new)


@pytest.mark.parametrize(
    "look_up",
    [
        lambda node: node.members.get("nobody"),
        lambda node: node.files.get("nothing.txt"),
        lambda node: node.config.at(10**6),
        lambda node: node.certs.abort(),
    ],
)
def test_other_things_are_missing_only_if_a_quorum_confirms_it(
    site: Site, look_up: Callable[[Node], object], monkeypatch: pytest.MonkeyPatch
) -> None:
    with pytest.raises(Rejected):
        look_up(site.cluster[1])
    monkeypatch.setattr(absence, "CONFIRM_SECONDS", 0.1)
    with pytest.raises(Unavailable, match="no quorum confirms that"):
        look_up(site.cluster[2])


def test_listings_and_queries_need_a_quorum_by_default(site: Site) -> None:
    reads = [
        lambda host, **how: host.query("counter", lambda tables, _: tables.scan("totals"), **how),
        lambda host, **how: host.lease.list(**how),
        lambda host, **how: host.notifications.list(**how),
        lambda host, **how: host.quarantine.list(**how),
        lambda host, **how: host.quarantine.search(**how),
    ]
    calls = [(read, host) for read in reads for host in (site.cluster[2], site.cluster.worker(2))]
    for read, host in calls:
        assert read(host, consistency="local") is not None
    with ThreadPoolExecutor(len(calls)) as pool:  # Each waits until its deadline.
        errors = [future.exception() for future in [pool.submit(*call) for call in calls]]
    assert all(isinstance(each, Unavailable) for each in errors), errors


@pytest.mark.parametrize(
    "words", ["lease list", "notifications list", "quarantine list", "quarantine show {old}", "audit", "members"]
)
def test_diagnostic_commands_need_no_quorum(site: Site, words: str) -> None:
    done = CliRunner().invoke(main, ["-C", str(site.cluster.path(2)), *words.format(old=site.old).split(), "--json"])
    assert done.exit_code == 0, done.output
    assert (site.old in json.dumps(json.loads(done.stdout))) or not words.startswith("quarantine")


def test_bulk_release_of_an_unknown_message_is_incomplete_in_a_worker(site: Site) -> None:
    quarantine = site.cluster.worker(0).quarantine
    for release in (quarantine.release_many, lambda ids: asyncio.run(quarantine.arelease_many(ids))):
        with pytest.raises(Incomplete, match="1 of 1 releases") as caught:
            release(["0" * 32])
        assert [each.outcome for each in caught.value.result] == ["failed"]
    discarded = quarantine.discard_many(["0" * 32])
    assert (discarded.messages, discarded.claimed) == (0, [])
