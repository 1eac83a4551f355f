"""Recent activity: the rates of checks, and the list of senders that are waiting to retry."""

import itertools

from raftcluster import codec
from raftcluster.mail.greylist import activity as greylist_activity
from raftcluster.mail.greylist.activity import Activity, complete_seconds, waiting_senders
from raftcluster.mail.greylist.machine.check import Mail
from raftcluster.mail.greylist.verdict import Verdict

DAY = 86_400
NEW, PASSED = Verdict(action="defer", reason="new", seconds_left=300), Verdict(action="pass", reason="waited")


def mail(sender: str | bytes, client: str = "192.0.2.1") -> Mail:
    return Mail(client, None, sender, "ann@example.org", None)


def test_rates_include_only_recently_completed_seconds() -> None:
    activity = Activity(iter([0, 10.1, 10.9, 12.5, 13.0, 13.5, 1000]).__next__)
    for verdict in (NEW, PASSED, NEW, NEW):
        activity.add(mail("a@example.net"), verdict)
    rates = activity.rates()
    assert (rates["checks"][-4:], rates["deferrals"][-4:]) == ([0, 2, 0, 1], [0, 1, 0, 1])
    assert not any(activity.rates()["checks"])
    assert activity.counts() == {("defer", "new", False): 3, ("pass", "waited", False): 1}


def test_sender_accepted_by_another_node_is_not_listed_as_deferred() -> None:
    here, there = Activity(iter([0, 5000, 5001, 5002, 5100]).__next__), Activity(iter([0, 50, 100]).__next__)
    for sender in ("a@example.net", "b@example.net", "b@example.net"):
        here.add(mail(sender), NEW)
    there.add(mail("A@Example.net", "198.51.100.1"), PASSED)
    [row] = waiting_senders({"mx1": here.latest(), "mx2": there.latest()})
    assert (row["sender"], row["node"], row["age"], row["seconds_left"]) == ("b@example.net", "mx1", 98, 202)


def test_accepted_sender_is_not_listed_as_waiting_after_history_is_trimmed() -> None:
    activity = Activity()
    activity.add(mail("a@example.net"), NEW)
    for sender in ["a@example.net", *["b@example.net"] * greylist_activity.ACTIVITY_PASSES]:
        activity.add(mail(sender), PASSED)
    assert waiting_senders({"mx1": activity.latest()}) == []


def test_sender_addresses_are_sanitized_for_display() -> None:
    activity = Activity()
    for sender in (b"\xff@x", "\udcfe@x", "\u202emoc@x", "a" * 9000, ""):
        activity.add(mail(sender), NEW)
    rows = waiting_senders({"mx1": codec.unpack(codec.pack(activity.latest()))})
    assert len(rows) == 5
    assert all(row["sender"].isprintable() and len(row["sender"]) < 2000 for row in rows)


def test_activity_time_span_shrinks_when_old_deferrals_are_dropped() -> None:
    activity = Activity(itertools.chain([-DAY], itertools.count()).__next__)
    spans = []
    for _ in range(2):
        for number in range(greylist_activity.ACTIVITY_DEFERRALS - 1):
            activity.add(mail(f"s{number}x@example.net"), NEW)
        latest = {"mx1": activity.latest()}
        spans.append(complete_seconds(latest, waiting_senders(latest)))
    assert spans == [greylist_activity.ACTIVITY_WAIT_SECONDS, greylist_activity.ACTIVITY_DEFERRALS + 1]


def test_waiting_list_is_complete_only_since_the_latest_restart() -> None:
    running = Activity(iter([0, DAY, DAY + 600]).__next__)
    restarted = Activity(iter([100, 130]).__next__)
    running.add(mail("a@example.net"), NEW)
    latest = {"mx1": running.latest(), "mx2": restarted.latest()}
    waiting = waiting_senders(latest)
    assert complete_seconds(latest, waiting) == 30
    assert [row["age"] for row in waiting] == [600], "what the other members remember is still listed"

    del latest["mx2"]["uptime"]  # An older release does not send it.
    assert complete_seconds(latest, waiting) == greylist_activity.ACTIVITY_WAIT_SECONDS
