"""A wrong clock on one host deletes no held mail, and cluster time can be corrected in both directions."""

import shutil
import time
from collections.abc import Callable
from pathlib import Path

import pytest
from click.testing import CliRunner

import raftcluster
from raftcluster import Node, Rejected, Service
from raftcluster.cli.main import main
from raftcluster.objects import Dict, Queue
from tests.support.commands import run
from tests.support.helpers import eventually
from tests.support.quarantine_nodes import HOLDING, add_voter, address, hold, message

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("real_nodes")]

SetDay = Callable[[float], None]


@pytest.fixture
def set_day(monkeypatch: pytest.MonkeyPatch) -> SetDay:
    """Return a function that puts the wall clock of this process so many days from now."""
    true_ns = time.time_ns

    def set_day(days: float) -> None:
        monkeypatch.setattr(time, "time_ns", lambda: true_ns() + int(days * 86_400e9))
        monkeypatch.setattr(time, "time", lambda: time.time_ns() / 1e9)

    return set_day


@pytest.fixture
def host(tmp_path: Path) -> Path:
    """Return the directory of a stopped cluster of one that holds the message "old". Its backup lies beside it."""
    raftcluster.init(tmp_path / "mx1", cluster="mail", node="mx1", listen=address())
    with Node.open(tmp_path / "mx1", **HOLDING) as node:
        node.greylist.configure({"delay": 1, "auto_allow": 0})
        hold(node, message("old"))
        node.backup(tmp_path / "backup", with_mail=True)
    return tmp_path / "mx1"


def today() -> str:
    return time.strftime("%Y-%m-%d", time.gmtime(time.time()))


def held(node: Node) -> set[str]:
    node.config.set("changed", time.time())  # Only a log entry removes what has expired.
    return {each.reason for each in node.quarantine.list().messages}


def days_behind(node: Node) -> int:
    return round((time.time() - node.status()["cluster_time_ms"] / 1000) / 86_400)


def alarm(node: Node) -> str:
    return " ".join(each["text"] for each in node.status()["cluster_alarms"] if each["code"] == "clock")


def check(node: Node) -> str:
    return node.greylist.check(client="192.0.2.7", sender="a@example.net", recipient="b@example.org").action


def restore(file: Path, *options: str) -> str:
    """Restore into the directory "new" beside the file, and return what the command has printed."""
    words = ["restore", str(file), "--node", "mx1", "--listen", f"127.0.0.1:{address()[1]}", "--no-firewall", *options]
    done = CliRunner().invoke(main, ["-C", str(file.with_name("new")), *words])
    assert done.exit_code == 0, done.output
    return done.output


@pytest.mark.parametrize("way", ["start", "recover", "restore"])
def test_nothing_is_deleted_when_the_clock_is_far_ahead(host: Path, set_day: SetDay, way: str) -> None:
    if way == "recover":
        add_voter(host)
    set_day(40)
    if way == "recover":
        done = CliRunner().invoke(main, ["-C", str(host), "recover", "--confirm", "mail"])
        assert done.exit_code == 0, done.output
    elif way == "restore":
        assert "1 of the held messages have expired" in restore(host.with_name("backup"))
        host = host.with_name("new")
    with Node.open(host, **HOLDING) as node:
        assert held(node) == {"old"}
        set_day(0)
        assert held(node) == {"old"}
        assert days_behind(node) == 0


@pytest.mark.parametrize("is_confirmed", [False, True])
def test_clock_jump_deletes_no_mail_logs_until_an_operator_confirms_it(
    host: Path, set_day: SetDay, is_confirmed: bool
) -> None:
    old_files = list(host.glob("maillog/*.*"))
    set_day(40)
    with Node.open(host, **HOLDING) as node:
        if is_confirmed:
            node.members.confirm_clock(today())
            eventually(lambda: days_behind(node) == 0)
        check(node)
        node.maillog.flush()
    assert all(each.exists() for each in old_files) != is_confirmed


def test_confirming_a_clock_jump_expires_old_mail_and_keeps_new_mail(host: Path, set_day: SetDay) -> None:
    another_day = today()
    set_day(40)
    with Service(host, policy=None, ready_seconds=60, **HOLDING) as service:
        node = service.node
        hold(node, message("new"))
        assert check(node) == "defer"
        eventually(lambda: check(node) == "pass")
        eventually(lambda: "40 days behind the clock of mx1" in alarm(node))
        (alternative,) = node.status()["next_step"]["alternatives"]
        assert "members confirm-clock" in alternative["commands"][0]["text"]
        for wrong in (another_day, "YYYY-MM-DD"):
            with pytest.raises(Rejected, match=wrong):
                node.members.confirm_clock(wrong)
        assert held(node) == {"old", "new"}
        assert run(host, "members", "confirm-clock", today()).returncode == 0
    with Node.open(host, **HOLDING) as node:
        assert held(node) == {"new"}
        assert days_behind(node) == 0


def test_mail_newer_than_a_restored_backup_is_preserved(host: Path, set_day: SetDay) -> None:
    set_day(2)
    with Node.open(host, **HOLDING) as node:
        assert held(node) == {"old"}
        later = hold(node, message("later"))
    set_day(10)
    restore(host.with_name("backup"))
    new = host.with_name("new")
    shutil.copy(host / "quarantine" / later, new / "quarantine")
    with Node.open(new, **HOLDING):
        eventually((new / "quarantine-former" / f"{later}.eml").exists)


def test_cluster_time_does_not_jump_while_a_lease_is_held(host: Path, set_day: SetDay) -> None:
    set_day(40)
    with Node.open(host, **HOLDING) as node:
        with node.lease("job"):
            set_day(2)
            since = node.status()["cluster_time_ms"]
            eventually(lambda: held(node) and node.status()["cluster_time_ms"] > since + 500)
            assert days_behind(node) == 2
        eventually(lambda: days_behind(node) == 0)


def test_cluster_time_advances_in_an_idle_cluster(host: Path, set_day: SetDay) -> None:
    for day in (2, 4):
        set_day(day)
        with Node.open(host, **HOLDING) as node:
            eventually(lambda: time.time() - node._runtime.replica.applier.stamp / 1000 < 3_600)


def test_restore_resets_a_cluster_time_that_is_far_ahead(host: Path, set_day: SetDay) -> None:
    file = host.with_name("ahead")
    with Node.open(host, **HOLDING) as node:
        set_day(20)
        node.members.confirm_clock(today())
        set_day(0)
        hold(node, message("ahead"))
        assert check(node) == "defer"
        eventually(lambda: "20 days ahead" in alarm(node))
        with node.lease("job"):
            node.backup(file, with_mail=True)
    restore(file, "--today", today())
    with Node.open(host.with_name("new"), **HOLDING) as node, node.lease("job"):
        hold(node, message("new"))
        assert days_behind(node) == 0
        assert held(node) == {"old", "ahead", "new"}
        eventually(lambda: check(node) == "pass")
        node.verify().check()


class Quotas(Dict[str, int], name="quotas"): ...


class Jobs(Queue[str], name="jobs"): ...


@pytest.mark.parametrize("mail", [False, True])
def test_single_node_with_an_empty_quarantine_accepts_forward_clock_jumps(
    tmp_path: Path, set_day: SetDay, mail: bool
) -> None:
    raftcluster.init(tmp_path / "data", cluster="demo", node="host1", listen=address(), mail=mail)
    for day in (0, 1, 5, 6, 40):
        set_day(day)
        with Node.open(tmp_path / "data", machines=[Quotas(), Jobs()]) as node:
            assert Quotas(node).get("anna") is None
            if day:
                Jobs(node).acknowledge(Jobs(node).take(lifetime=60).id)
            Quotas(node).set("anna", 100, ttl=3600)
            Jobs(node).schedule("next", delay=3600)


def test_lagging_cluster_clock_is_logged_at_startup(host: Path, set_day: SetDay, caplog) -> None:
    set_day(10)
    for _ in range(2):
        caplog.clear()
        Node.open(host, **HOLDING).close()
        assert "cluster time is held back by 10 days" in caplog.text
    with Node.open(host, **HOLDING) as node:
        node.quarantine.discard(node.quarantine.list().messages[0].id)
        eventually(lambda: days_behind(node) == 0)


def test_held_mail_survives_a_crash_followed_by_a_clock_jump(tmp_path: Path, set_day: SetDay) -> None:
    raftcluster.init(tmp_path / "mx1", cluster="mail", node="mx1", listen=address())
    with Node.open(tmp_path / "mx1", **HOLDING) as node:
        hold(node, message("last"))
        node._runtime.post(lambda: 1 / 0)  # The node stops without a checkpoint.
        eventually(lambda: node.failure)
    set_day(40)
    with Node.open(tmp_path / "mx1", **HOLDING) as node:
        assert held(node) == {"last"}


def test_clock_jump_just_past_the_retention_period_deletes_nothing(host: Path, set_day: SetDay) -> None:
    with Node.open(host, **HOLDING) as node:
        node.quarantine.configure({"retention": "2d"})
        assert held(node) == {"old"}
    set_day(2.1)
    with Node.open(host, **HOLDING) as node:
        assert held(node) == {"old"}
        eventually(lambda: "2 days behind" in alarm(node))
        set_day(0)
        assert days_behind(node) == 0


def test_cluster_time_two_days_ahead_raises_an_alarm(host: Path, set_day: SetDay) -> None:
    set_day(2)
    with Node.open(host, **HOLDING) as node:
        set_day(0)
        eventually(lambda: "2 days ahead" in alarm(node))


def test_search_by_time_finds_new_mail_while_the_cluster_clock_lags(host: Path, set_day: SetDay) -> None:
    set_day(10)
    with Node.open(host, **HOLDING) as node:
        new = hold(node, message("new"))
        an_hour_ago = time.time() - 3_600
        assert new in [each.id for each in node.quarantine.list(since=an_hour_ago).messages]
        assert new in [each.id for each in node.quarantine.search(since=an_hour_ago).messages]
        assert new not in [each.id for each in node.quarantine.select(before=an_hour_ago).messages]
