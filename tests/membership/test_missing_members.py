"""Membership commands tell a member that is down from one that is outdated, or whose link is being replaced."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

import raftcluster
from raftcluster.cli.main import main
from raftcluster.consensus.replica import Replica
from raftcluster.errors import Rejected, TryAgain
from raftcluster.internal import limits
from raftcluster.membership.api import FEATURE_TIMEOUT, Members, read
from raftcluster.membership.changes.removal import Quorum
from raftcluster.membership.joining import admission
from raftcluster.membership.joining.absent_members import Rotation, rotation_for_join
from raftcluster.membership.joining.admission import Admission
from raftcluster.membership.reconciliation import decisions
from raftcluster.membership.trust import generations
from raftcluster.node import voters
from tests.support.builders import make_control_server
from tests.support.clusters import SECONDS, Cluster
from tests.support.features import older_version
from tests.support.helpers import eventually, free_ports

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]

FEATURE = "raftcluster.safe-defaults"


def test_membership_errors_identify_the_voter_that_is_down(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    # `apply` reads this constant. If it changed while the nodes run, a slow follower would diverge from its leader.
    monkeypatch.setattr(generations, "COLLECT_TIMEOUT_MS", 1_000)
    with older_version(FEATURE):
        cluster = Cluster(tmp_path, 3)
    with cluster:
        number, dead = 2, "mx2"
        for upgraded in (0, 1):
            cluster.stop(upgraded)
            cluster.start(upgraded)
        cluster.stop(number)
        node = cluster.nodes[cluster.leader()]
        eventually(lambda: len(node._mesh.links()) == 1, SECONDS)
        monkeypatch.setitem(Members.enable_feature.__kwdefaults__, "deadline", FEATURE_TIMEOUT)
        with pytest.raises(TryAgain):
            node.members.enable_feature(FEATURE, deadline=0)
        eventually(lambda: [dead] in [feature.missing for feature in node.members.features()], SECONDS)
        with pytest.raises(TryAgain, match=f"confirm the feature {FEATURE}; down: {dead}") as caught:
            node.members.enable_feature(FEATURE)
        assert caught.value.code == "feature-missing"
        assert "upgrade" not in str(caught.value)

        # A linked member with the same product is probably just slow to confirm.
        everyone = frozenset(each.node_id for each in node.members.list())
        with monkeypatch.context() as patched:
            patched.setattr(node.members._voters, "steady_quorum", lambda: Quorum(everyone, everyone))
            with pytest.raises(TryAgain, match=f"by all members yet; missing: {dead}") as caught:
                node.members.enable_feature(FEATURE, deadline=0)
        assert caught.value.remedy.endswith("then try again")

        with closing(make_control_server(node, node._directory.path / "control.sock")) as server:
            server.start()
            invited = CliRunner().invoke(main, ["-C", str(node._directory.path), "invite", "mx3"])
        assert invited.exit_code == 0
        assert invited.output.endswith(invited.stdout), "the token is the last line of the merged output"
        token, spare = invited.stdout.strip(), node.members.invite("mx3")

        # The join needs no feature. The second token for the name does not outlast the member.
        how: dict[str, Any] = {"address": node._mesh.address, "node": "mx3", "listen": ("127.0.0.1", free_ports(1)[0])}
        monkeypatch.setattr(decisions, "COLLECT_TIMEOUT_MS", 1_000)
        raftcluster.join(tmp_path / "new", token=token, **how)
        eventually(lambda: read(node).pending is None, SECONDS)
        node.members.remove("mx3", wait_s=SECONDS)
        assert {each.token_id for each in node.tokens.list() if each.revoked} == {spare.id}


def test_host_joins_while_a_voter_is_down_and_the_voter_returns(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for module in (generations, decisions):
        monkeypatch.setattr(module, "COLLECT_TIMEOUT_MS", 2_000)
    monkeypatch.setattr(decisions, "READMISSION_DELAY", 0.5)
    with Cluster(tmp_path, 3) as cluster:
        node = cluster.nodes[0]
        cluster.stop(2)
        eventually(lambda: len(node._mesh.links()) == 1, SECONDS)
        newest = read(node).newest
        how: dict[str, Any] = {"address": node._mesh.address, "node": "mx3", "token": node.members.invite("mx3")}
        with pytest.raises(Rejected, match="a member is at"):
            raftcluster.join(tmp_path / "new", listen=("127.0.0.1", cluster.ports[2]), **how)
        assert read(node).newest == newest, "no voter is left out for a host that is refused"

        lines: list[str] = []
        raftcluster.join(tmp_path / "new", listen=("127.0.0.1", free_ports(1)[0]), progress=lines.append, **how)
        assert "mx2 is down" in lines, "its firewall is not to blame"
        assert "mx2 did not answer, and must return within 7 days" in lines[-1]
        with raftcluster.Node.open(tmp_path / "new", nameservers=None, outlet=None) as new:
            eventually(lambda: new.id in read(node).chain_voters() and read(node).pending is None, SECONDS)
            eventually(lambda: node.members.get("mx3").role == "voter", SECONDS)
            new.config.set("written", "while mx2 was down")
            returned = cluster.start(2, ready_seconds=0)
            eventually(lambda: len(node._replica.journal.voters()) == 4, SECONDS)
            eventually(lambda: returned.config.get("written", consistency="local") == "while mx2 was down", SECONDS)


def test_absent_voter_finds_its_cluster_although_all_members_that_it_knew_are_removed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for module in (generations, decisions):
        monkeypatch.setattr(module, "COLLECT_TIMEOUT_MS", 2_000)
    monkeypatch.setattr(decisions, "READMISSION_DELAY", 0.5)
    with Cluster(tmp_path, 3) as cluster:
        first = cluster.nodes[0]
        cluster.stop(2)
        eventually(lambda: len(first._mesh.links()) == 1, SECONDS)
        how: dict[str, Any] = {"address": first._mesh.address, "node": "mx3", "token": first.members.invite("mx3")}
        raftcluster.join(tmp_path / "new", listen=("127.0.0.1", free_ports(1)[0]), **how)
        with raftcluster.Node.open(tmp_path / "new", nameservers=None, outlet=None) as new:
            eventually(lambda: new.id in read(new).chain_voters() and read(new).pending is None, SECONDS)
            eventually(lambda: [each.role for each in new.members.list()].count("voter") == 3, SECONDS)
            eventually(lambda: len(new._replica.journal.voters()) == 3, SECONDS)
            new.members.remove("mx0", wait_s=SECONDS)
            cluster.stop(0)

            with monkeypatch.context() as patch:  # Behind a firewall, the absent member would not hear from mx3.
                patch.setattr(new.members._node, "has_firewall", True)
                with pytest.raises(TryAgain, match="mx2 is down, and knows no member but mx1") as caught:
                    new.members.remove("mx1")
            assert caught.value.remedy == "first start mx2, or remove mx2, which can then rejoin with a token"

            new.members.remove("mx1", wait_s=SECONDS)
            cluster.stop(1)
            cluster.start(2, ready_seconds=0)
            eventually(lambda: new.members.get("mx2").role == "voter", SECONDS)


@pytest.mark.parametrize("by_files", [False, pytest.param(True, marks=pytest.mark.nightly)])
def test_host_joins_although_a_voter_fails_at_that_moment(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, by_files: bool
) -> None:
    for module in (generations, decisions):
        monkeypatch.setattr(module, "COLLECT_TIMEOUT_MS", 1_500)
    with Cluster(tmp_path, 3) as cluster:
        node = cluster.nodes[cluster.leader()]
        failing = [(cluster.leader() + 1) % 3]

        def decide_and_fail(*given: Any, **options: Any) -> Rotation | None:
            rotation = rotation_for_join(*given, **options)
            if failing:
                cluster.stop(failing.pop())
            return rotation

        monkeypatch.setattr(admission, "rotation_for_join", decide_and_fail)
        path, listen = tmp_path / "new", ("127.0.0.1", free_ports(1)[0])
        if by_files:
            raftcluster.request_certificate(path, tmp_path / "request", node="mx3", listen=listen)
            with raftcluster.once("export"):
                node.certs.export((tmp_path / "request").read_bytes())
        else:
            raftcluster.join(
                path, address=node._mesh.address, node="mx3", token=node.members.invite("mx3"), listen=listen
            )
        assert "aborted" in [each.phase for each in node.certs.show().generations]
        assert node.members.get("mx3").pins


def test_repeated_export_waits_for_the_generation_of_the_first(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(generations, "COLLECT_TIMEOUT_MS", 2_000)
    with Cluster(tmp_path, 3) as cluster, ThreadPoolExecutor(2) as pool:
        node = cluster.nodes[0]
        cluster.stop(2)
        eventually(lambda: len(node._mesh.links()) == 1, SECONDS)
        file = tmp_path / "request"
        raftcluster.request_certificate(tmp_path / "new", file, node="mx3", listen=("127.0.0.1", free_ports(1)[0]))
        waiting: list[object] = []
        bundle = Admission.bundle
        monkeypatch.setattr(Admission, "bundle", lambda *given: waiting.append(given) or bundle(*given))
        monkeypatch.setattr(decisions, "COLLECT_TIMEOUT_MS", 1000 * SECONDS)
        first = pool.submit(node.certs.export, file.read_bytes())
        eventually(lambda: waiting or first.done(), SECONDS)
        second = pool.submit(node.certs.export, file.read_bytes())
        eventually(lambda: len(waiting) == 2 or second.done(), SECONDS)
        monkeypatch.setattr(decisions, "COLLECT_TIMEOUT_MS", 2_000)
        assert first.result()["certificate"] == second.result()["certificate"]


def test_export_that_times_out_after_the_admission_is_in_progress(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with Cluster(tmp_path, 1) as cluster:
        node, file = cluster.nodes[0], tmp_path / "request"
        raftcluster.request_certificate(tmp_path / "new", file, node="mx3", listen=("127.0.0.1", free_ports(1)[0]))
        with monkeypatch.context() as patch:
            patch.setitem(Admission.bundle.__kwdefaults__, "seconds", 0)
            with pytest.raises(raftcluster.InProgress, match="the admission of mx3 is committed"):
                node.certs.export(file.read_bytes())
        assert node.members.get("mx3").name == "mx3"
        assert node.certs.export(file.read_bytes())["certificate"]


def test_a_join_succeeds_if_the_missing_voter_returns_in_time(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with Cluster(tmp_path, 3) as cluster, ThreadPoolExecutor(1) as pool:
        node = cluster.nodes[cluster.leader()]
        number = (cluster.leader() + 1) % 3
        cluster.stop(number)
        eventually(lambda: len(node._mesh.links()) == 1, SECONDS)
        monkeypatch.setattr(limits, "DOWN_SECONDS", 0.0)
        monkeypatch.setattr(decisions, "COLLECT_TIMEOUT_MS", 1000 * SECONDS)
        how: dict[str, Any] = {"address": node._mesh.address, "node": "mx3", "listen": ("127.0.0.1", free_ports(1)[0])}
        joining = pool.submit(raftcluster.join, tmp_path / "new", token=node.members.invite("mx3"), **how)
        eventually(lambda: read(node).pending is not None or joining.done(), SECONDS)
        cluster.start(number, ready_seconds=0)
        assert "mx3" in joining.result().members


def test_join_survives_a_temporary_loss_of_quorum(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with Cluster(tmp_path, 2) as cluster, ThreadPoolExecutor(1) as pool:
        node = cluster.nodes[0]
        how: dict[str, Any] = {"address": node._mesh.address, "node": "mx2", "listen": ("127.0.0.1", free_ports(1)[0])}
        token = node.members.invite("mx2")
        cluster.stop(1)
        lines: list[str] = []
        with monkeypatch.context() as patched:
            patched.setitem(type(node._runtime).propose.__kwdefaults__, "deadline", 0.5)
            joining = pool.submit(raftcluster.join, tmp_path / "new", token=token, progress=lines.append, **how)
            eventually(lambda: any("follow raftcluster status on mx0" in line for line in lines), SECONDS)
        cluster.start(1)
        assert "mx2" in joining.result().members


def test_removal_waits_for_a_briefly_disconnected_member(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with Cluster(tmp_path, 2) as cluster, ThreadPoolExecutor(1) as pool:
        node, gone = cluster.nodes[0], cluster.nodes[1]
        monkeypatch.setattr(voters, "RELINK_SECONDS", SECONDS)
        gaps: list[float | None] = []
        unlinked_for = Replica.unlinked_for

        def observed(replica: Replica, peer: str) -> float | None:
            gaps.append(unlinked_for(replica, peer))
            return gaps[-1]

        monkeypatch.setattr(Replica, "unlinked_for", observed)
        cluster.partition([0], [1])
        eventually(lambda: not node._mesh.links(), SECONDS)
        removal = pool.submit(node.members.remove, gone.name, wait_s=SECONDS)
        eventually(lambda: any(gaps) or removal.done(), SECONDS)
        cluster.heal()
        assert removal.result().node_id == gone.id
