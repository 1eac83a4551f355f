"""An operator who types what `status` says, on the host that it names, gets a healthy cluster with all its data."""

import json
import shlex
import shutil
from collections.abc import Iterator
from contextlib import suppress
from itertools import permutations
from pathlib import Path

import pytest

import raftcluster
from raftcluster import Excluded, Node, Removed, Service
from raftcluster.consensus.receipts import ROLLED_BACK
from raftcluster.internal import limits
from raftcluster.lifecycle.forming.mark import Mark
from raftcluster.membership.state.tables import ClusterView
from raftcluster.membership.trust import recovery_statement
from raftcluster.status import AlternativeRow, NextStep
from tests.support.clusters import join_with_retries
from tests.support.commands import run
from tests.support.helpers import eventually, free_ports

pytestmark = [pytest.mark.usefixtures("real_nodes", "short_recovery_delays"), pytest.mark.slow]

START = "systemctl start raftcluster"
STOP = "systemctl stop raftcluster"
RECOVER = f"{STOP} && raftcluster recover && {START}"


def _conditions(alternative: AlternativeRow) -> list[tuple[str, str]]:
    return [(each["code"], each["host"]) for each in alternative["conditions"]]


class Hosts:
    """The hosts mx1, mx2 and so on, each with a service in this process."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.services: dict[str, Service] = {}
        self.addresses = {f"mx{number}": ("127.0.0.1", port) for number, port in enumerate(free_ports(3), 1)}

    def form(self, size: int) -> None:
        raftcluster.init(self.folder / "mx1", cluster="test", node="mx1", listen=self.addresses["mx1"], mail=False)
        self.start("mx1")
        self.wait_for_ok()
        for number in range(2, size + 1):
            self.add(f"mx{number}")

    def add(self, name: str, *, observer: bool = False) -> None:
        token = str(self["mx1"].members.invite(name, observer=observer))
        join_with_retries(
            self.folder / name, address=self.addresses["mx1"], token=token, node=name, listen=self.addresses[name]
        )
        self.start(name)
        self.wait_for_ok()

    def __getitem__(self, name: str) -> Node:
        return self.services[name].node

    def start(self, name: str) -> None:
        service = Service(self.folder / name, policy=None, ready_seconds=0, give_up_vote=True)
        self.services[name] = service.__enter__()

    def stop(self, name: str) -> None:
        if service := self.services.pop(name, None):
            service.__exit__(None, None, None)

    def view(self, name: str) -> ClusterView:
        return self[name].query("cluster", ClusterView.read, consistency="local")

    def step(self, name: str) -> NextStep | None:
        answer = json.loads(run(self.folder / name, "status", "--json").stdout)
        return answer.get("error", answer)["next_step"]

    def wait_for_step(self, name: str, words: str) -> NextStep:
        """Wait until a host's next step contains this text, and return the step."""
        steps = []

        def has_words() -> bool:
            steps.append(step := self.step(name))
            return step is not None and words in json.dumps(step)

        with suppress(AssertionError):  # The error below shows the step.
            eventually(has_words)
            return steps[-1]
        raise AssertionError(f"the step of {name} lacks {words!r}: {steps[-1]}")

    def run_step(self, step: NextStep) -> None:
        """Run the step's `command` field, the one-line form that exists since release 0.4."""
        for command in step["command"].split(" && "):
            host = command.split()[1] if command.startswith("ssh ") else step["host"]
            if command.endswith(START):
                self.start(host)
            elif command.endswith(STOP):
                self.stop(host)
            else:
                self._run_pipe(step["host"], command)

    def keep_data_of(self, name: str) -> None:
        """Wait until this host offers a choice between two versions of the data, and choose its own."""
        step = self.wait_for_step(name, f'"code": "keep", "host": "{name}"')
        assert step["command"] == ""
        (own,) = (each for each in step["alternatives"] if _conditions(each) == [("keep", name)])
        self.run_alternative(own)

    def run_alternative(self, alternative: AlternativeRow) -> None:
        output = "test\n"
        for command in alternative["commands"]:
            if command["action"] in ("start", "stop"):
                getattr(self, command["action"])(command["host"])
            else:
                _, *arguments = shlex.split(command["command"])
                done = run(self.folder / command["host"], *arguments, given=output)
                assert done.returncode == 0, done.stderr
                output = done.stdout

    def _run_pipe(self, here: str, pipe: str) -> None:
        text = "test\n"  # `recover` asks for the name of the cluster.
        for command in pipe.split(" | "):
            words = shlex.split(command)
            host, _, *arguments = words[1:] if words[0] == "ssh" else [here, *words]
            done = run(self.folder / host, *arguments, given=text)
            assert done.returncode == 0, done.stderr
            text = done.stdout

    def wait_for_ok(self) -> None:
        """Wait until no host has a next step, and all hosts that run are voters or observers."""

        def is_ok(name: str) -> bool:
            view = self.view(name)
            endorsers = view.head.content().voters if view.head and not view.pending else ()
            voting = [each for each in self.services if (found := view.named(each)) is None or found.role != "observer"]
            return self.step(name) is None and len(self[name].status()["voters"]) == len(endorsers) == len(voting)

        eventually(lambda: all(map(is_ok, self.services)))

    def change(self, key: str) -> None:
        """Make a change, and wait until each host has the receipts of the others for it."""

        def receipt(holder: str, giver: str) -> int:
            receipts = self[holder]._exclusions.rollback_detector.evidence.receipts
            return receipts.get(self[giver].id, {}).get(self[holder].id, 0)

        self["mx1"].config.set(key, 1)
        index = self["mx1"].status()["applied_index"]
        eventually(lambda: all(receipt(*pair) >= index for pair in permutations(self.services, 2)))

    def snapshot(self, *names: str) -> None:
        """Copy the data of these hosts while all of them are stopped, so that none knows more of another."""
        for name in names:
            self.stop(name)
        for name in names:
            shutil.copytree(self.folder / name, self.folder / f"snapshot-{name}")
            self.start(name)
        self.wait_for_ok()

    def restore_snapshot(self, name: str) -> None:
        self.stop(name)
        shutil.rmtree(self.folder / name)
        (self.folder / f"snapshot-{name}").rename(self.folder / name)
        self.start(name)


@pytest.fixture
def hosts(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Hosts]:
    monkeypatch.setattr(limits, "DOWN_SECONDS", 2.0)
    monkeypatch.setattr(limits, "ALARM_HOLD_SECONDS", 0.2)
    monkeypatch.setattr(recovery_statement, "RETRY_INTERVAL", 0.5)
    monkeypatch.setattr("raftcluster.server.service.PROMOTION_SECONDS", 0.0)
    hosts = Hosts(tmp_path)
    yield hosts
    for name in list(hosts.services):
        hosts.stop(name)


def test_status_suggests_recovery_when_a_peer_reverts_to_old_data(hosts: Hosts) -> None:
    hosts.form(2)
    hosts.snapshot("mx1")
    hosts["mx1"].config.set("kept", 1)
    index = hosts["mx1"].status()["applied_index"]
    receipts = hosts["mx2"]._exclusions.rollback_detector.evidence.receipts
    eventually(lambda: receipts[hosts["mx1"].id][hosts["mx2"].id] >= index)
    hosts.restore_snapshot("mx1")
    failure = eventually(lambda: hosts["mx1"].failure)
    hosts.stop("mx1")

    advice = "on mx2: stop the node, then raftcluster recover, then start the node"
    assert isinstance(failure, Excluded)
    assert failure.remedy.startswith(advice)
    assert f"raftcluster -C {hosts.folder / 'mx2'} recover" in hosts["mx2"].status()["alarms"]["rolled-back"]
    assert "mx2# raftcluster recover" in run(hosts.folder / "mx1", "status").stdout
    assert advice in run(hosts.folder / "mx1", "recover", "--confirm", "test").stderr

    hosts.run_step(hosts.wait_for_step("mx2", RECOVER))
    hosts.wait_for_ok()
    refused = run(hosts.folder / "mx1", "rejoin").stderr
    assert "mx2 was recovered as a new cluster" in refused
    assert "on mx2: raftcluster invite mx1" in refused
    hosts.run_step(hosts.step("mx1"))
    hosts.wait_for_ok()
    assert hosts["mx1"].config.get("kept") == 1


@pytest.mark.nightly
def test_status_reports_that_certificate_renewal_is_waiting_for_a_stopped_node(hosts: Hosts) -> None:
    hosts.form(3)
    hosts.stop("mx3")
    hosts["mx1"].certs.wait(hosts["mx1"].certs.rotate(exclude=["mx3"]))
    eventually(lambda: len(hosts["mx1"].status()["voters"]) == 2)
    hosts.stop("mx1")
    generation = hosts.view("mx2").newest
    hosts.start("mx3")
    for name in ("mx2", "mx3"):
        step = hosts.wait_for_step(name, "mx3 is running and is waiting for mx1")
        cause, condition, command, *_ = run(hosts.folder / name, "status").stdout.splitlines()
        assert cause.startswith("cause  mx1 ")
        assert condition == "1.     if the node on mx1 is stopped:"
        assert command == "         on mx1: start the node"
    assert hosts.view("mx2").newest == generation
    hosts.run_step(step)
    hosts.wait_for_ok()


def test_stopped_host_can_rejoin_a_recovered_cluster(hosts: Hosts) -> None:
    hosts.form(2)
    hosts.stop("mx1")
    step = hosts.wait_for_step("mx2", START)
    assert hosts.step("mx1")["command"] == START
    refused = run(hosts.folder / "mx2", "certs", "rotate")
    assert refused.returncode == 5
    assert "mx1 has given up its vote" in refused.stderr
    assert step["if_gone"]["command"].endswith("members remove mx1")

    hosts.stop("mx2")
    assert run(hosts.folder / "mx2", "recover", "--confirm", "test").returncode == 0
    hosts.start("mx2")
    hosts.start("mx1")
    hosts.run_step(hosts.wait_for_step("mx1", "mx2 was recovered"))
    hosts.wait_for_ok()


def test_status_suggests_recovering_from_an_observer_if_it_has_the_newest_data(hosts: Hosts) -> None:
    hosts.form(2)
    hosts.add("mx3", observer=True)
    hosts.stop("mx1")
    hosts["mx3"].config.set("kept", 1)
    hosts.stop("mx2")
    hosts.start("mx1")
    for name in ("mx1", "mx3"):
        eventually(lambda name=name: hosts.wait_for_step(name, "mx2 is down")["if_gone"]["host"] == "mx3")
    hosts.run_step(hosts.step("mx1")["if_gone"])
    assert hosts["mx3"].config.get("kept") == 1


def test_suggested_fix_names_the_host_that_raised_the_alarm(hosts: Hosts) -> None:
    hosts.form(1)
    hosts.add("mx2", observer=True)
    hosts["mx2"]._alarms["postfix"] = "Postfix does not ask the node"
    step = hosts.wait_for_step("mx1", "Postfix does not ask")
    assert (step["host"], step["command"]) == ("mx2", "raftcluster postfix check")


def test_removed_host_rejoins_with_the_suggested_command(hosts: Hosts) -> None:
    hosts.form(2)
    hosts["mx2"].members.remove("mx1")
    failure = eventually(lambda: hosts["mx1"].failure)
    assert isinstance(failure, Removed)
    assert "destroy --this-host --keep-data" in failure.remedy
    hosts.stop("mx1")
    hosts.run_step(hosts.step("mx1"))
    hosts.wait_for_ok()


@pytest.mark.nightly
def test_status_suggests_replacing_a_host_with_an_outdated_certificate(hosts: Hosts) -> None:
    hosts.form(3)
    hosts.snapshot("mx3")
    hosts["mx1"].certs.wait(hosts["mx1"].certs.rotate())
    hosts.restore_snapshot("mx3")
    hosts.run_step(hosts.wait_for_step("mx3", "ssh mx1 raftcluster members replace mx3"))
    hosts.wait_for_ok()


def test_data_is_recoverable_after_a_host_reverts_to_an_old_snapshot(hosts: Hosts) -> None:
    hosts.form(1)
    hosts.snapshot("mx1")
    hosts.add("mx2")
    hosts["mx2"].config.set("kept", 1)
    hosts.stop("mx2")
    hosts.restore_snapshot("mx1")
    hosts.start("mx2")
    hosts.keep_data_of("mx2")
    hosts.wait_for_ok()
    assert hosts["mx1"].config.get("kept") == 1


def test_recovery_keeps_the_newest_data_after_both_hosts_roll_back(hosts: Hosts) -> None:
    hosts.form(2)
    hosts.snapshot("mx1")
    hosts.change("kept")
    hosts.snapshot("mx2")
    hosts.change("lost")
    hosts.restore_snapshot("mx2")
    eventually(lambda: hosts["mx2"].failure)
    hosts.stop("mx2")
    hosts.restore_snapshot("mx1")

    step = hosts.wait_for_step("mx2", "mx2 must start a new cluster")
    hosts.run_step(step)
    hosts.wait_for_ok()
    assert hosts["mx2"].config.get("kept") == 1


@pytest.mark.nightly
@pytest.mark.parametrize(("keeper", "kept"), [("mx1", "after"), ("mx3", "between")])
def test_diverged_cluster_can_be_repaired_from_either_side(hosts: Hosts, keeper: str, kept: str) -> None:
    hosts.form(3)
    hosts.snapshot("mx1", "mx2")
    hosts.change("between")
    hosts.snapshot("mx3")
    hosts.change("lost")
    hosts.restore_snapshot("mx3")
    eventually(lambda: hosts["mx3"].failure)
    hosts.stop("mx3")
    eventually(lambda: "raftcluster rejoin &&" in hosts.step("mx3")["command"])

    hosts.stop("mx2")
    hosts.restore_snapshot("mx1")
    hosts.restore_snapshot("mx2")
    hosts.change("after")
    step = hosts.wait_for_step("mx3", "member-forked")
    assert step["command"] == ""
    *_, chosen = (each for each in step["alternatives"] if _conditions(each)[0] == ("keep", keeper))
    assert chosen["loss"]["hosts"] == (["mx3"] if keeper == "mx1" else ["mx1", "mx2"])
    hosts.run_alternative(chosen)
    hosts.wait_for_ok()
    for name in hosts.services:
        assert hosts[name].config.get(kept, consistency="linearizable") == 1


def test_recover_is_refused_while_an_observer_with_newer_data_is_running(hosts: Hosts) -> None:
    hosts.form(1)
    hosts.add("mx2", observer=True)
    hosts["mx1"].config.set("kept", 1)
    hosts.snapshot("mx1")
    hosts["mx1"].config.set("lost", 1)
    assert hosts["mx2"].config.get("lost", consistency="linearizable") == 1
    hosts.stop("mx2")
    hosts.restore_snapshot("mx1")
    # An observer seldom has a receipt that proves a rollback, so the test excludes the voter itself.
    voter = hosts["mx1"]
    voter._runtime.post(lambda: voter._exclusions.rollback_detector.exclude(voter.id, ROLLED_BACK))
    eventually(lambda: voter.failure)
    hosts.stop("mx1")

    hosts.start("mx2")
    refused = run(hosts.folder / "mx1", "recover", given="test\n")
    assert refused.returncode
    assert "stop mx2 and run raftcluster recover there" in refused.stderr

    hosts.stop("mx2")
    step = hosts.step("mx1")["if_gone"]
    (recovery,) = (each for each in step["alternatives"] if _conditions(each) == [("no-later-host", "mx1")])
    assert recovery["loss"]["hosts"] == ["mx2"]
    hosts.run_step(step)
    hosts.wait_for_ok()
    assert hosts["mx1"].config.get("kept") == 1


@pytest.mark.nightly
def test_reinitialized_member_can_rejoin_its_original_cluster(hosts: Hosts) -> None:
    hosts.form(3)
    cluster_id = hosts["mx1"].status()["cluster_id"]
    hosts.stop("mx3")
    shutil.rmtree(hosts.folder / "mx3")
    raftcluster.init(hosts.folder / "mx3", cluster="test", node="mx3", listen=hosts.addresses["mx3"], mail=False)
    hosts.start("mx3")
    hosts.keep_data_of("mx1")
    hosts.wait_for_ok()
    assert hosts["mx3"].status()["cluster_id"] == cluster_id


def test_status_suggests_starting_a_member_that_lost_its_data(hosts: Hosts, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("raftcluster.lifecycle.stopped_host.MARKS", str(hosts.folder))
    assert hosts.step("mx1")["command"] == ""
    Mark(hosts.folder / "mx1", hosts.folder).file.touch()
    assert hosts.step("mx1")["command"] == START
