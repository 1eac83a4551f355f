"""Released and new nodes run in every mixture, under leaders of both versions, while mail comes in.

The nodes are real processes on the loopback. The newest release is installed from the history of the checkout.
"""

from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from raftcluster.internal.host import PRODUCT
from tests.e2e.member_process import MARKS, Process
from tests.released import held_mail, releases
from tests.released.member import SECONDS
from tests.released.releases import PREDECESSOR
from tests.support.checkout import ROOT
from tests.support.helpers import eventually
from tests.support.program import FEATURE_OF, FEATURES
from tests.support.smtp_server import SmtpServer


@pytest.fixture
def released(installed: Callable[[str], Path]) -> Path:
    return installed(PREDECESSOR)


@pytest.fixture
def postfix() -> Iterator[SmtpServer]:
    with SmtpServer() as server:
        yield server


def premature(released: list[str]) -> Iterator[tuple[str, Any]]:
    """For the features that are not `released`: a use of every declared command, setting and kind."""
    for addition in (each for each, feature in FEATURE_OF.items() if feature not in released):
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
            node.do("use_features", next(MARKS), features)
        for node, other in zip(nodes, nodes[1:] + nodes[:1], strict=True):
            use_objects(node, other)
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


def release_mail(node: Process, message_id: str, subject: str) -> None:
    """Release at `node` a message that another node has taken, and see that it arrives once and unchanged."""
    assert node.postfix is not None
    node.do("call", "wait_ready", SECONDS)
    node.do("call", "quarantine.release", message_id, 1)
    assert [each.data for each in node.postfix.taken].count(held_mail.on_the_wire(subject)) == 1


def has_all_mail_logs(node: Process) -> bool:
    return bool(node.do("logging_nodes") == ["mx1", "mx2", "mx3"])


@pytest.mark.timeout(900)  # It starts eight processes in turn, which takes minutes on a busy machine.
def test_cluster_survives_a_rolling_upgrade_from_the_newest_release(
    nodes: list[Process], postfix: SmtpServer, released: Path
) -> None:
    features = releases.features(PREDECESSOR)
    for node in nodes:
        node.postfix = postfix
    mx1, mx2, mx3 = nodes
    mx1.launch(released)
    mx1.do("init")
    mx1.do("open")
    (released_product,) = mx1.do("products")
    mx1.do("use", next(MARKS))
    held_by_the_release = mx1.do("hold", "before the upgrade")

    # Each version joins through the other one.
    mx2.join(mx1, ROOT, voters=2)
    mx3.join(mx2, released, voters=3)
    # The released nodes follow the new one, and report all that they support without any call that needs it.
    eventually(lambda: {*mx2.do("enabled")} == {*features}, SECONDS, "the release's features")
    use(nodes, features)

    # No feature is enabled that the release lacks, so there is a way back.
    mx2.restart(released, leader=mx1)
    use(nodes, features)

    mx1.restart(ROOT, leader=mx3)
    mx2.restart(ROOT, leader=mx3)
    mx3.restart(released, leader=mx1)
    mx1.wait_for_voters(3)
    mx1.do("rotate")
    use(nodes, features)
    products = [PRODUCT, PRODUCT, released_product]
    for node in (mx1, mx3):
        eventually(lambda asked=node: asked.do("products") == products, SECONDS, "versions")

    assert set().union(*(node.snapshot_senders() for node in nodes)) == {released, ROOT}

    # The last upgrade enables the other features; the others run on.
    mx3.restart(ROOT, leader=mx1)
    wanted = set(FEATURES)
    eventually(lambda: all(wanted <= {*node.do("enabled")} for node in nodes), SECONDS, "the features are enabled")
    use(nodes, features)
    release_mail(mx3, held_by_the_release, "before the upgrade")
    verdicts = [each for node in nodes for each in node.verdicts + node.do("end_mail")]
    assert set(verdicts) == {"defer"}
    assert [node.do("counted") for node in nodes] == [len(verdicts)] * 3
    mx1.do("call", "greylist.configure", {"delay": 5})
    mx2.do("verify")


def test_release_joins_a_new_cluster_only_if_it_has_all_features(nodes: list[Process], released: Path) -> None:
    mx1, mx2, _ = nodes
    mx1.launch(ROOT)
    mx1.do("init")
    mx1.do("open")
    assert {*mx1.do("enabled")} == {*FEATURES}
    if {*FEATURES} <= {*releases.features(PREDECESSOR)}:
        mx2.join(mx1, released, voters=2)
        mx2.do("use", next(MARKS))
        mx2.do("call", "members.prefer", [mx1.name])
        mx1.do("verify")
    else:
        mx2.launch(released)
        _, message, _ = mx2.ask("join", mx1.port, mx1.do("call", "members.invite", mx2.name))["error"]
        assert "cannot join: features: the cluster has enabled raftcluster." in message


def test_rejoining_node_receives_a_snapshot_from_a_node_on_an_older_version(
    nodes: list[Process], released: Path
) -> None:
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
