"""The advice for a removal that a lost voter holds up leads to a working cluster, when followed as printed."""

import re
import shlex
from pathlib import Path

import pytest

from raftcluster.membership.reconciliation.actions import TrustGeneration
from raftcluster.membership.state.tables import ClusterView
from raftcluster.status import NextStep
from tests.support.clusters import SECONDS, Cluster
from tests.support.commands import run
from tests.support.helpers import eventually

pytestmark = [pytest.mark.nightly, pytest.mark.usefixtures("real_nodes")]


def follow(step: NextStep, cluster: Cluster) -> None:
    token = ""
    for command in step["alternatives"][0]["commands"]:
        number = int(command["host"].removeprefix("mx"))
        if command["action"] == "stop":
            cluster.stop(number)
        elif command["action"] == "start":
            cluster.start(number)
        else:
            verb, *rest = shlex.split(re.sub(r"^raftcluster (-C \S+ )?", "", command["command"]))
            if verb == "invite":  # These nodes have no control socket.
                token = str(cluster.nodes[number].members.invite(rest[0]))
                continue
            rest += ["--confirm", "test"] if verb == "recover" else []
            done = run(cluster.path(number), verb, *rest, given=token)
            assert done.returncode == 0, done.stderr


def test_advice_ends_a_removal_whose_endorser_is_lost(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with Cluster(tmp_path, 4) as cluster:
        node, leaving, staying, lost = (cluster.nodes[number] for number in range(4))

        def view() -> ClusterView:
            return node.query("cluster", ClusterView.read, consistency="local")

        def step_if_gone() -> NextStep | None:
            step = node.status()["next_step"]
            return step["if_gone"] if step and step["host"] == lost.name else None

        eventually(lambda: len(view().chain_voters()) == 4 and cluster.settled(), SECONDS)
        reconciler = lost._membership.reconciler
        perform = reconciler._perform
        monkeypatch.setattr(
            reconciler, "_perform", lambda action, view: isinstance(action, TrustGeneration) or perform(action, view)
        )
        node._runtime.propose("cluster", ["leaving", leaving.id])
        eventually(lambda: (pending := view().pending) and pending.phase == "trust", SECONDS)
        cluster.stop(3)
        eventually(step_if_gone, SECONDS)

        follow(step_if_gone(), cluster)

        node = cluster.nodes[0]
        eventually(lambda: len(node.status()["voters"]) == 2 and not node.status()["next_step"], SECONDS)
        assert [member.name for member in node.members.list()] == [node.name, staying.name]
        cluster.nodes[2].config.set("accepted", 1)
