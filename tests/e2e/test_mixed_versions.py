"""Released and new nodes run in every mixture, under leaders of both versions, while mail comes in.

The nodes are real processes on the loopback. Each release is installed from the history of the checkout. CI runs each
test with its oldest release and with the newest release. The others are marked `long`: naming this file runs them, too.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from uuid import UUID

import pytest

from raftcluster import Node
from raftcluster.internal.host import PRODUCT
from raftcluster.mail.greylist.machine.settings import ANY_DELAY
from raftcluster.membership.changes.address_change import readdress
from raftcluster.membership.joining import join
from raftcluster.transport.connect import NoReverseLink
from tests.e2e.member_process import MARKS, Process
from tests.released import held_mail, releases
from tests.released.member import SECONDS
from tests.released.releases import BEFORE_0_2, NEWEST, RELEASES, SINCE_0_2, SINCE_0_8
from tests.support.checkout import ROOT
from tests.support.clusters import join_with_retries
from tests.support.helpers import eventually
from tests.support.program import FEATURE_OF, FEATURES
from tests.support.smtp_server import SmtpServer

PREMATURE = {
    "lists rule wide-patterns": ["add", [["opt-out", "recipient", "postmaster@", "", None]], "", "mx", "", False],
    "lists command upload": ["upload", 32 * "a", 0, ["allow", "client", ["*"], [""]]],
    "greylist command configure": ["configure", {"delay": 5, "lab": True}, "", "", None, "mx"],
    "cluster command product": ["product", "renamed"],
}
"""Addition -> a command that new nodes would apply if its feature were enabled."""


def with_each(names: tuple[str, ...]) -> pytest.MarkDecorator:
    """Run a test with each of these releases: with the newest of all for each push, and with the others at night."""
    at_night = pytest.mark.nightly(part="releases")
    cases = [pytest.param(each, marks=[] if each == NEWEST else at_night) for each in names]
    return pytest.mark.parametrize("release", cases)


@pytest.fixture
def postfix() -> Iterator[SmtpServer]:
    with SmtpServer() as server:
        yield server


def premature(released: list[str]) -> Iterator[tuple[str, Any]]:
    """For the features that are not `released`: `PREMATURE`, and a use of every declared command, setting and kind."""
    for addition in (each for each, feature in FEATURE_OF.items() if feature not in released):
        if addition in PREMATURE:
            yield addition.split()[0], PREMATURE[addition]
        match addition.split():
            case [machine, "command", verb]:
                yield machine, [verb]
            case ["greylist", "setting", name]:
                yield "greylist", ["settings", {name: None}, "", "", None, "mx"]
            case ["lists", "kind", kind]:
                yield "lists", ["add", [["allow", kind, "example.org", "", None]], "", "mx", "", False]


def use(nodes: list[Process], features: list[str]) -> None:
    """Use everything at every node under a leader of each version, and compare all tables.

    That includes the release's `features`.
    """
    for leader in {node.version: node for node in nodes}.values():
        leader.do("call", "transfer", leader.name)
        for node in nodes:
            node.do("use", next(MARKS))
            if features:
                node.do("use_features", next(MARKS), features)
        if leader.postfix:
            for node, other in zip(nodes, nodes[1:] + nodes[:1], strict=True):
                use_objects(node, other)
                if node.release in SINCE_0_8:
                    node.do("follow_node", next(MARKS), str(other.path.with_suffix(".sock")))
                share_table(node, nodes)
                mark = next(MARKS)
                release_mail(other, node.do("hold", mark), mark)
        if any(node.version != ROOT for node in nodes):
            for machine, command in premature(features):
                first, *others = [node.ask("call", "propose", machine, command) for node in nodes]
                assert "error" in first
                assert others == [first, first]
        leader.do("verify")
        eventually(partial(has_all_mail_logs, leader), SECONDS, "the mail logs of all")


def use_objects(node: Process, other: Process) -> None:
    """Fill the objects at `node`, and have its program find everything as a worker of the `other` node."""
    mark = next(MARKS)
    node.do("fill_objects", mark)
    node.do("check_objects", mark, str(other.path.with_suffix(".sock")))


def share_table(node: Process, nodes: list[Process]) -> None:
    """Change a shared table at `node`, and wait until each of the `nodes` has written it."""
    text = f"{next(MARKS)}@example.org\n"
    node.do("call", "files.put", "recipients.txt", text)
    files = [each.path.with_suffix(".shared") / "recipients.txt" for each in nodes]
    eventually(lambda: all(file.exists() and file.read_text() == text for file in files), SECONDS, "all have the table")


def release_mail(node: Process, ident: str, subject: str) -> None:
    """Release at `node` a message that another node has taken, and see that it arrives once and unchanged."""
    assert node.postfix is not None
    node.do("call", "wait_ready", SECONDS)
    node.do("call", "quarantine.release", ident, 1)
    assert [each.data for each in node.postfix.taken].count(held_mail.on_the_wire(subject)) == 1


def has_all_mail_logs(node: Process) -> bool:
    return bool(node.do("logging_nodes") == ["mx1", "mx2", "mx3"])


def assert_refused(node: Process, lacking: str, features: list[str]) -> None:
    """Ask for a feature, unless the release has it."""

    def names_them() -> bool:
        code, message, _ = node.ask("call", "greylist.configure", {"delay": 5})["error"]
        assert code == "feature-missing"
        return bool(message.endswith(f"missing: {lacking}"))

    if ANY_DELAY not in features:
        eventually(names_them, SECONDS, f"the refusal names {lacking}")


@with_each(RELEASES)
@pytest.mark.timeout(900)  # It starts eight processes in turn, which takes minutes on a busy machine.
def test_cluster_survives_a_rolling_upgrade_from_a_past_release(
    release: str, nodes: list[Process], postfix: SmtpServer, installed: Callable[[str], Path]
) -> None:
    released = installed(release)
    features = releases.features(release)
    for node in nodes:
        node.postfix = postfix if release in SINCE_0_2 else None
        node.release = release
    mx1, mx2, mx3 = nodes
    mx1.launch(released)
    mx1.do("init")
    mx1.do("open")
    (released_product,) = mx1.do("products")
    mx1.do("use", next(MARKS))
    held_by_the_release = mx1.do("hold", "before the upgrade") if mx1.postfix else None

    # Each version joins through the other one.
    mx2.join(mx1, ROOT, voters=2)
    mx3.join(mx2, released, voters=3)
    # The released nodes follow the new one, and report all that they support without any call that needs it.
    eventually(lambda: {*mx2.do("enabled")} == {*features}, SECONDS, "the release's features")
    use(nodes, features)
    assert_refused(mx2, "mx1, mx3", features)

    # No feature is enabled that the release lacks, so there is a way back.
    mx2.restart(released, leader=mx1)
    use(nodes, features)

    mx1.restart(ROOT, leader=mx3)
    mx2.restart(ROOT, leader=mx3)
    mx3.restart(released, leader=mx1)
    mx1.wait_for_voters(3)
    mx1.do("rotate")
    use(nodes, features)
    assert_refused(mx1, "mx3", features)
    products = [PRODUCT, PRODUCT, released_product]
    for node in (mx1, mx3):
        eventually(lambda asked=node: asked.do("products") == products, SECONDS, "versions")

    assert set().union(*(node.snapshot_senders() for node in nodes)) == {released, ROOT}

    # The last upgrade enables the other features; the others run on.
    mx3.restart(ROOT, leader=mx1)
    wanted = set(FEATURES)
    eventually(lambda: all(wanted <= {*node.do("enabled")} for node in nodes), SECONDS, "the features are enabled")
    use(nodes, features)
    if held_by_the_release:
        release_mail(mx3, held_by_the_release, "before the upgrade")
    verdicts = [each for node in nodes for each in node.verdicts + node.do("end_mail")]
    assert set(verdicts) == {"defer"}
    assert [node.do("counted") for node in nodes] == [len(verdicts)] * 3
    mx1.do("call", "greylist.configure", {"delay": 5})
    mx2.do("verify")


@with_each(RELEASES)
def test_release_joins_a_new_cluster_only_if_it_has_all_features(
    release: str, nodes: list[Process], installed: Callable[[str], Path]
) -> None:
    mx1, mx2, _ = nodes
    mx1.launch(ROOT)
    mx1.do("init")
    mx1.do("open")
    assert {*mx1.do("enabled")} == {*FEATURES}
    if {*FEATURES} <= {*releases.features(release)}:
        mx2.join(mx1, installed(release), voters=2)
        mx2.do("use", next(MARKS))
        mx2.do("call", "members.prefer", [mx1.name])
        mx1.do("verify")
    else:
        mx2.launch(installed(release))
        _, message, _ = mx2.ask("join", mx1.port, mx1.do("call", "members.invite", mx2.name))["error"]
        assert "cannot join: features: the cluster has enabled raftcluster." in message


@with_each(SINCE_0_2)
def test_rejoining_node_receives_a_snapshot_from_a_node_on_an_older_version(
    release: str, nodes: list[Process], installed: Callable[[str], Path]
) -> None:
    released = installed(release)
    whole_log = 100_000
    mx1, mx2, mx3 = nodes
    mx1.launch(released)
    mx1.do("init")
    mx1.do("open", whole_log)
    for node, version in ((mx2, released), (mx3, ROOT)):
        node.launch(version)
        node.do("join", mx1.port, mx1.do("call", "members.invite", node.name))
        node.do("open", whole_log)
    mx3.wait_for_voters(3)
    mx3.do("use", next(MARKS))
    mx3.stop()
    assert not mx1.snapshot_senders() | mx2.snapshot_senders()

    mx3.launch(ROOT)
    mx3.do("rejoin")
    mx3.do("open", whole_log)
    mx3.wait_for_voters(3)
    assert mx1.snapshot_senders() | mx2.snapshot_senders() == {released}
    mx3.do("use", next(MARKS))
    mx1.do("verify")


@with_each(BEFORE_0_2)
def test_old_node_links_to_an_outbound_only_peer_after_upgrading(
    release: str, nodes: list[Process], installed: Callable[[str], Path], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Releases before 0.2 do not know the reverse link, with which a member that nobody can dial calls them."""
    mx1, mx2, elsewhere = nodes
    mx1.launch(installed(release))
    mx1.do("init")
    mx1.do("open")
    monkeypatch.setattr(join, "uuid", SimpleNamespace(uuid4=lambda: UUID(int=1)))
    token, place = mx1.do("call", "members.invite", mx2.name), ("127.0.0.1", mx2.port)
    join_with_retries(mx2.path, address=("127.0.0.1", mx1.port), token=token, node=mx2.name, listen=place)
    eventually(lambda: mx1.do("is_renewed"), SECONDS, "the joiner's certificate is in force")
    readdress(mx2.path, listen=("127.0.0.1", elsewhere.port), advertise=place)  # Nobody can dial it.
    declined: list[None] = []
    monkeypatch.setattr(NoReverseLink, "__init__", lambda _: declined.append(None))
    with Node.open(mx2.path, ready_seconds=0, nameservers="none") as hidden:
        eventually(lambda: len(declined) >= 3, SECONDS, "it has dialled")
        assert not hidden.mesh.links()
        assert not hidden.mesh.refusals
        assert not re.findall("(?:WARNING|ERROR):raftcluster.(?:transport|cluster).*", mx1.children[-1].log.read_text())
        mx1.stop()
        mx1.launch(ROOT)
        mx1.do("open")
        mx1.wait_for_voters(2)
