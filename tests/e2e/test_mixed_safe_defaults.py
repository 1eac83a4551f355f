"""Commands follow the rules of 1.0 until its last member is upgraded, and a log of 1.0 is replayed by those rules."""

import json
import sys
from contextlib import ExitStack
from itertools import count

import pytest

from tests.released import busy_member, careless_member
from tests.released.releases import environment
from tests.support.checkout import ROOT
from tests.support.children import Child
from tests.support.helpers import PATIENCE_SECONDS, eventually, free_ports

AS_RELEASED = [[8, 1, 16], None, None]
SAFE = [[1, 8, 16], "machine-failed", "rejected"]


def ask(member, action):
    member.tell(action)
    return json.loads(member.line(2 * PATIENCE_SECONDS))


def outcomes(member):
    return [ask(member, action) for action in ("order", "append", "price")]


def test_members_agree_throughout_an_upgrade_from_1_0(tmp_path, installed):
    released = installed("1.0.0")
    ports = free_ports(2)
    members = {}

    def start(name, release, version, *creation):
        if name in members:
            members[name].kill()  # It takes no final checkpoint, so the next version replays the latest entries.
        command = [sys.executable, "-P", careless_member.__file__, str(tmp_path / name), version]
        members[name] = child = Child(name, command, tmp_path / f"{name}.log", env=environment(release), pipes=True)
        children.callback(child.kill)
        if creation:
            child.tell(" ".join(map(str, creation)))
        assert child.line(2 * PATIENCE_SECONDS).startswith(str(release))

    with ExitStack() as children:
        start("mx1", released, "first", ports[0])
        start("mx2", released, "first", ports[1], ports[0], ask(members["mx1"], "invite"))
        eventually(lambda: ask(members["mx1"], "voters") == 2)
        ask(members["mx1"], "add_user")
        for name, release in [("mx1", released), ("mx2", released), ("mx1", ROOT)]:
            start(name, release, "second")
            assert [outcomes(each) for each in members.values()] == [AS_RELEASED] * 2
        assert [ask(each, "schema") for each in members.values()] == [2, 2]
        assert [ask(each, "verify") for each in members.values()] == ["sound"] * 2

        start("mx2", ROOT, "second")
        eventually(lambda: "raftcluster.safe-defaults" in ask(members["mx2"], "enabled"))
        assert [outcomes(each) for each in members.values()] == [SAFE] * 2
        start("mx2", ROOT, "second")  # A member's defaults are recorded by the time that it has opened.
        start("mx1", ROOT, "edited")
        assert [ask(each, "quota") for each in members.values()] == [100, 100]
        assert ask(members["mx1"], "verify") == "sound"


@pytest.mark.nightly
def test_results_jobs_limits_and_notifications_agree_throughout_an_upgrade(tmp_path, installed):
    released = installed("1.0.0")
    ports = free_ports(5)
    members = {}
    keys = (f"key{number}" for number in count())
    ordered = []

    def start(name, release, *creation):
        if name in members:
            members[name].kill()
        command = [sys.executable, "-P", busy_member.__file__, str(tmp_path / name)]
        members[name] = child = Child(name, command, tmp_path / f"{name}.log", env=environment(release), pipes=True)
        children.callback(child.kill)
        if creation:
            child.tell(" ".join(map(str, creation)))
        assert child.line(2 * PATIENCE_SECONDS).startswith(str(release))

    def join(name, release, port):
        start(name, release, "join", port, ports[0], ask(members["mx1"], f"invite {name}"))
        eventually(lambda: ask(members["mx1"], "voters") == len(members))

    def check(*, is_safe):
        for member in members.values():
            key = next(keys)
            rules = [ask(member, f"{rule} {key}") for rule in ("is_held_back", "has_own_windows", "escalates")]
            assert rules == [is_safe] * 3
            assert [ask(member, f"follow {key}"), ask(member, f"order {key}")] == ["try-again", 1]
            assert ask(member, f"follow {key}") == (2 if is_safe else "try-again")
            ordered.append(key)
            assert [ask(member, f"order {each}") for each in ordered] == [1] * len(ordered)
        assert [ask(each, "verify") for each in members.values()] == ["sound"] * len(members)

    def kept():
        return {ask(each, "kept") for each in members.values()}

    with ExitStack() as children:
        start("mx1", released, "found", ports[0])
        join("mx2", released, ports[1])
        check(is_safe=False)
        start("mx1", ROOT)
        check(is_safe=False)
        join("mx3", released, ports[2])  # A member of 1.0 gets its snapshot from either version.
        start("mx2", ROOT)
        check(is_safe=False)
        assert kept() == {0}
        assert ask(members["mx3"], "take across") == 4

        start("mx3", ROOT)
        eventually(lambda: "raftcluster.safe-defaults" in ask(members["mx3"], "enabled"))
        assert ask(members["mx3"], "take across") == 3
        check(is_safe=True)
        assert ask(members["mx1"], "follow pending") == "try-again"
        start("mx2", ROOT)
        join("mx4", ROOT, ports[3])
        assert [ask(each, "verify") for each in members.values()] == ["sound"] * 4
        assert kept() == {7}
        check(is_safe=True)

        ask(members["mx1"], f"backup {tmp_path / 'backup'}")
        for name in list(members):
            members.pop(name).kill()
        start("restored", ROOT, "restore", ports[4], tmp_path / "backup")
        assert kept() == {15}
        assert [ask(members["restored"], f"{action} pending") for action in ("order", "follow")] == [1, 2]
        check(is_safe=True)
