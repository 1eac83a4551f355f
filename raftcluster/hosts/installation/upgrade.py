"""Rolling upgrades: one node at a time, with the leader last.

The new release is installed on every host, and has loaded the application there, before the first node stops. A leader
transfers leadership before it stops, unless it is the only voter. The next node is not stopped until all members are
connected and up to date (see `unready`). Observers go first, and we do not wait for observers that are not being
upgraded. If a node does not come back, it is rolled back to its previous release, and the other nodes are left as they
are. Adjacent releases are compatible, so a cluster may keep running with a mix of the old and the new release.

Stopped nodes go before all others, and together, because a stopped cluster has no leader until a majority runs. They
are not rolled back, since their previous release may be unable to link with the nodes that did start.
"""

from collections.abc import Mapping, Sequence
from threading import Event
from typing import Any, Final

from raftcluster.errors import PushFailed, RaftclusterError
from raftcluster.hosts.installation.catch_up_deadline import TRAILS, CatchUpDeadline
from raftcluster.hosts.installation.rollout import InstallStep, Rollout, Work, failed

READY_SECONDS: Final = 90.0
"""How long to wait for the cluster to become healthy. The timer restarts whenever a lagging node makes progress."""
PAUSE_SECONDS: Final = 0.5

Statuses = Mapping[str, Mapping[str, Any]]
"""The status of each node, by host."""


def roll(rollout: Rollout, works: Sequence[Work]) -> None:
    """Start the new release on each node in `works`. The hosts must have completed all steps before `SWITCH`.

    The first error stops the upgrade, and is stored in `Work.error`. May be called from any thread, and blocks until
    the upgrade is over.
    """
    rollout.start_together([each for each in works if not each.found.running])
    if failed(works) is not None:
        return
    left = [each for each in works if InstallStep.START in each.left]
    while left:
        work = left[-1]
        try:
            statuses = _wait_until_ready(rollout, works)
            observers = [each for each in left if statuses[each.name]["role"] == "observer"]
            followers = [each for each in left if statuses[each.name]["role"] != "leader"]
            work = (observers or followers or left)[0]
            _upgrade(rollout, work, statuses[work.name])
            _wait_until_ready(rollout, works)
        except RaftclusterError as error:
            work.error = error
            rollout.say(work.name, f"failed: {error}")
            _roll_back(rollout, work)
            return
        left.remove(work)


def _wait_until_ready(rollout: Rollout, works: Sequence[Work]) -> Statuses:
    """Wait until the cluster is healthy enough to stop the next node, and return the nodes' statuses.

    Raises `PushFailed` with the reason after `READY_SECONDS` without progress.
    """
    deadline = CatchUpDeadline(READY_SECONDS, rollout.say)
    while True:
        statuses: dict[str, dict[str, Any]] = {}
        try:
            for work in works:
                if work.error is None:
                    statuses[work.name] = work.target.command("status")
            reason = unready(statuses)
        except RaftclusterError as error:
            reason = str(error)
        if not reason:
            return statuses
        if deadline.has_passed(statuses.values()):
            raise PushFailed(
                f"not healthy after {READY_SECONDS:.0f} s without progress: {reason}",
                subject="cluster",
                remedy="see raftcluster status there",
            )
        Event().wait(PAUSE_SECONDS)


def unready(statuses: Statuses) -> str:
    """Return the reason why it is not yet safe to stop the next node, or "" if it is safe. Has no side effects."""
    reporters = [each for each in statuses.values() if each["role"] == "leader"]
    if len(reporters) != 1:
        leaders = {row["name"] for each in statuses.values() for row in each["members"] if row["id"] == each["leader"]}
        if len(leaders) != 1 or reporters:
            return f"the nodes do not agree on the leader: {', '.join(sorted(leaders)) or 'none'}"
        reporters = list(statuses.values())  # the leader is not among these hosts, so rely on their own links
    upgraded = {each["name"] for each in statuses.values()}
    for status in reporters:
        for row in status["members"]:
            if row.get("role") == "observer" and (row["name"] not in upgraded or status["role"] == "observer"):
                continue
            if not row["linked"]:
                return f"{status['name']} is not connected to {row['name']}"
            if row.get("role") == "learner":  # One of two voters has given up its vote for the restart.
                return f"{row['name']} does not vote yet"
            if row["trails_by"] is not None and row["trails_by"] > TRAILS:
                return f"{row['name']} trails by {row['trails_by']} entries"
    for name, status in statuses.items():
        if status.get("starting"):
            return f"{name} is still starting"
        if any(copy["step"] != "sending" for copy in status.get("copies", ())):
            return f"{name} is still receiving a copy of the tables"
    unhealthy = [name for name, each in statuses.items() if each["failure"] or each["storage"] != "ok"]
    return f"{', '.join(unhealthy)}: see its status" if unhealthy else ""


def _upgrade(rollout: Rollout, work: Work, status: Mapping[str, Any]) -> None:
    if status["role"] == "leader" and len(status["voters"]) > 1:
        rollout.say(work.name, f"transferred leadership to {work.target.command('transfer')['name']}")
    rollout.run_steps(work, (InstallStep.SWITCH, InstallStep.START, InstallStep.VERIFY))


def _roll_back(rollout: Rollout, work: Work) -> None:
    """If the host was already switched to the new release, switch it back and start the previous release."""
    previous = work.found.current
    if InstallStep.SWITCH not in work.done or not previous:
        return
    try:
        work.target.switch(previous)
        work.target.start(previous)
        work.target.status(previous)
    except RaftclusterError as error:
        rollout.say(work.name, f"not rolled back: {error}")
    else:
        work.undone = True
        rollout.say(work.name, f"is running release {previous} again")
