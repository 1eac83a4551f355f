"""Aggregates the alarms of observers, so that dozens of observers produce only one warning of each kind.

Members detect and exchange an observer's alarms like any others. The alarms are aggregated only where an operator sees
them: in the status, in events and in announcements. This module does no I/O.
"""

from collections.abc import Collection, Iterable

from raftcluster.internal.reporting.steps import some_names
from raftcluster.node.alarms.alarm import BETWEEN_SIDES, ClusterAlarm, Key
from raftcluster.node.alarms.debouncer import to_line


def join_observers(alarms: Iterable[ClusterAlarm], observers: Collection[str]) -> dict[Key, ClusterAlarm]:
    """Return `alarms`, with those that concern the named `observers` merged into one warning per code.

    The warning's key does not depend on which observers are affected, so it is announced only once.
    """
    joined: dict[Key, ClusterAlarm] = {}
    by_code: dict[str, dict[str, ClusterAlarm]] = {}
    for alarm in alarms:
        concerned = [name for name in alarm.subject.split(BETWEEN_SIDES) if name in observers]
        for name in concerned:
            by_code.setdefault(alarm.code, {}).setdefault(name, alarm)
        if not concerned:
            joined[alarm.key] = alarm
    for code, by_name in by_code.items():
        warning = _down(by_name) if code == "member-down" else _aggregate(code, by_name)
        joined[warning.key] = warning._replace(text=to_line(warning.text))
    return joined


def split_observers(shown: Iterable[ClusterAlarm], alarms: Iterable[ClusterAlarm]) -> list[ClusterAlarm]:
    """Return `shown` with each `observers-CODE` warning replaced by the entries of `alarms` that have that code.

    This undoes `join_observers`, except that `observers-down` stays aggregated.
    """
    by_warning: dict[str, list[ClusterAlarm]] = {}
    for alarm in alarms:
        by_warning.setdefault(f"observers-{alarm.code}", []).append(alarm)
    return [each for alarm in shown for each in by_warning.get(alarm.code, [alarm])]


def _down(names: Collection[str]) -> ClusterAlarm:
    who = "1 observer is" if len(names) == 1 else f"{len(names)} observers are"
    text = f"{who} down or unreachable: {some_names(sorted(names))}; the quorum does not depend on observers"
    remedy = (
        "start their nodes, or check the network path to them; "
        "if one is gone for good, and the voters have a quorum: `raftcluster members remove NAME`"
    )
    return ClusterAlarm("observers-down", "", text, remedy)


def _aggregate(code: str, by_name: dict[str, ClusterAlarm]) -> ClusterAlarm:
    first, *others = sorted(by_name)
    example = by_name[first]
    # The example comes last, because a text that is too long for a message is truncated.
    who = f"the observers {some_names(sorted(by_name))}, for example" if others else f"the observer {first}"
    return ClusterAlarm(f"observers-{code}", "", f"at {who}: {example.text}", example.remedy)
