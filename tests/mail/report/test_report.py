"""The report on mail logs whose stories are known."""

from __future__ import annotations

import gc
import json
import tracemalloc
from collections import Counter
from datetime import UTC, datetime
from html.parser import HTMLParser
from random import Random
from time import time
from typing import Any

import pytest

from raftcluster import Rejected, greylist_report, postgrey_lines, postgreyreport_lines, report_html
from raftcluster.mail.maillog import waits as report_waits
from raftcluster.mail.maillog.entry import DROPPED, LOG, NOT_VERIFIED, PASSED, REJECTED, VERIFIED, MailLogEntry
from raftcluster.mail.maillog.merge import Batch, Logged, Notice
from raftcluster.mail.maillog.waits import OpenWaits
from raftcluster.mail.report import figures
from raftcluster.mail.report.rows import OUTCOMES
from tests.support.zones import BERLIN, zone

START = datetime(2024, 10, 26, tzinfo=UTC).timestamp()
HOUR, DAY = 3_600, 86_400
ACTIONS = {"new": REJECTED, "early": NOT_VERIFIED, "waited": VERIFIED, "known": VERIFIED}
BOT: dict[str, Any] = {"client": "203.0.113.9", "client_name": "unknown"}
POOL: dict[str, Any] = {"client": "198.51.100.1", "client_name": "mx2.example.net"}
OTHER: dict[str, Any] = {"client": "198.51.100.1", "client_name": "mx.example.com"}


def at(seconds: float, reason: str, node: str = "mx1", **fields: Any) -> Logged:
    usual = MailLogEntry(
        START + seconds, ACTIONS.get(reason, PASSED), "192.0.2.7", "", "a@example.net", "b@example.org"
    )
    return Logged(node, usual._replace(reason=reason, client_name="mx.example.net")._replace(**fields))


def report(*entries: Logged, **options: Any) -> dict[str, Any]:
    ordered = sorted(entries, key=lambda each: each.entry.time)
    options.setdefault("until", START + 7 * DAY)
    return greylist_report(lambda since: [Batch([each for each in ordered if each.entry.time >= since], [])], **options)


def outcomes(tally: dict[str, Any]) -> str:
    return " ".join(name for name in OUTCOMES for _ in range(tally[name]))


STORIES = {
    "a retry at another host": ([at(0, "new"), at(400, "waited", "mx2")], "delayed", (400, "retry")),
    "too early": ([at(0, "new"), at(60, "early"), at(9_000, "waited")], "delayed", (9_000, "early")),
    "another network": ([at(0, "new"), at(300, "new", **OTHER), at(900, "waited")], "delayed", (900, "restarted")),
    "after the window": ([at(0, "new"), at(7_000, "new"), at(8_000, "waited")], "delayed", (8_000, "forgotten")),
    "linked by SPF": ([at(0, "new"), at(300, "waited", **OTHER)], "delayed", (300, "retry")),
    "allowed meanwhile": ([at(0, "new"), at(99, "allowed", **POOL)], "delayed", (99, "retry")),
    "a new tag": ([at(0, "new"), at(300, "waited", sender="prvs=12=A@example.net")], "delayed", (300, "retry")),
    "a new tag of a forwarded sender": (
        [
            at(0, "new", sender="SRS0=abcd=AB=example.org=prvs=1234abcdef=a@example.net"),
            at(300, "waited", sender="SRS0=efgh=AC=example.org=prvs=1235fedcba=a@example.net"),
        ],
        "delayed",
        (300, "retry"),
    ),
    "another spelling": (
        [at(0, "new", recipient="b@bücher.example"), at(300, "waited", recipient="b@xn--bcher-kva.example")],
        "delayed",
        (300, "retry"),
    ),
    "no quorum": (
        [at(0, "unavailable", action=REJECTED, degraded=True), at(300, "new"), at(900, "waited")],
        "delayed",
        (900, "unavailable"),
    ),
    "a forged new sender": (
        [at(0, "new", **BOT), at(500, "new"), at(800, "waited")],
        "delayed stopped",
        (300, "retry"),
    ),
    "a forged known sender": ([at(0, "new", **BOT), at(500, "known")], "at_once stopped", None),
    "a bot that hammers": ([at(0, "new", **BOT), at(1, "early", **BOT), at(2, "early", **BOT)], "stopped", None),
    "two bounces": ([at(0, "new", sender=""), at(9, "new", sender="", **OTHER)], "stopped stopped", None),
    "days later": ([at(0, "new"), at(3 * DAY, "new"), at(3 * DAY + 200, "waited")], "delayed stopped", (200, "retry")),
    "training": ([at(0, "new", action=PASSED, seconds_left=180), at(DAY, "waited")], "at_once at_once", None),
    "not greylisted": ([at(0, "authenticated"), at(1, "new", category="virus")], "", None),
}


@pytest.mark.parametrize("story", STORIES)
def test_attempts_are_followed_to_their_end(story: str) -> None:
    entries, expected, wait = STORIES[story]
    found = report(*entries)
    assert outcomes(found["total"]) == expected
    assert [(each["seconds"], each["why"]) for each in found["longest"]] == ([wait] if wait else [])


def test_recent_mail_may_still_come_back() -> None:
    now = time() - START
    found = report(at(now - 5 * HOUR, "new", **BOT), at(now - 60, "new"), until=None)
    assert outcomes(found["total"]) == "waiting stopped"
    assert [each["client"] for each in found["waiting"]] == ["192.0.2.7"]


def test_a_wait_over_the_end_of_a_period_counts_once() -> None:
    entries = at(DAY - 60, "new"), at(DAY + 300, "waited")
    assert outcomes(report(*entries, until=START + DAY)["total"]) == "delayed"
    assert outcomes(report(*entries, since=START + DAY)["total"]) == ""


def test_days_are_local_and_empty_ones_are_shown() -> None:
    with zone(BERLIN):  # Summer time ends on the second day.
        days = report(*(at(n * HOUR, "known") for n in range(48)), until=START + 3 * DAY)["days"]
    assert [(each["day"][-2:], each["mails"]) for each in days] == [("26", 22), ("27", 25), ("28", 1), ("29", 0)]


@pytest.mark.parametrize("seed", [1, 2])
def test_interleaved_stories_add_up(seed: int) -> None:
    chance, entries, expected, waits = Random(seed), list[Logged](), Counter[str](), list[int]()
    for n in range(500):
        story, ends, wait = chance.choice([*STORIES.values()])
        later = chance.randrange(3 * DAY)
        for _, each in story:
            entries.append(Logged(chance.choice("abc"), each._replace(time=each.time + later, recipient=f"{n}@x")))
        expected.update(ends.split())
        waits += [wait[0]] if wait else []
    found = report(*entries, limit=50)
    for rows in ([found["total"]], found["days"], found["nodes"]):
        assert Counter(" ".join(map(outcomes, rows)).split()) == expected
    assert [each["seconds"] for each in found["longest"]] == sorted(waits, reverse=True)[:50]
    assert found["total"]["median_wait"] == sorted(waits)[(len(waits) - 1) // 2]
    assert found["waits"][1] == {"below": 300, "mails": sum(60 <= each < 300 for each in waits)}
    assert [each["origin"] for each in found["stopped_servers"]] == ["example.net", "example.com"]
    assert [each["origin"] for each in found["stopped_others"]] == ["203.0.113.0/24"]
    assert json.loads(json.dumps(found)) == found


def test_the_page_says_what_is_missing(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(report_waits, "REPORT_WAITS", 1)
    entries = [*(at(n, "new", recipient=f"{n}@x") for n in range(4)), at(5, "", category=LOG, action=DROPPED, lost=7)]
    page = report_html(greylist_report(lambda _: [Batch(entries, [Notice("mx3", "refused")])]))
    assert "mx3 is missing" in page and "7 entries" in page and "approximate" in page
    assert "no incoming mail" in report_html(report())


@pytest.mark.parametrize("wrong", [{"since": "1d"}, {"since": 1e12}, {"until": float("nan")}, {"limit": 0}])
def test_a_wrong_argument_is_named(wrong: dict[str, Any]) -> None:
    with pytest.raises(Rejected, match=f"{next(iter(wrong))}="):
        report(**wrong)


class Markup(HTMLParser):
    def __init__(self, page: str) -> None:
        super().__init__()
        self.tags: list[object] = []
        self.text = ""
        self.feed(page)

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.tags.append((tag, attrs))

    def handle_data(self, data: str) -> None:
        self.text += data


def written(text: str) -> list[Logged]:
    fields = dict.fromkeys(("client", "client_name", "helo", "sender", "recipient"), text)
    return [at(300 * n, reason, text, **fields) for n, reason in enumerate(("new", "waited", text, "new"))]


@pytest.mark.parametrize("fragment", [False, True])
def test_no_value_becomes_markup(fragment: bool) -> None:
    text = "\"'></td></style><script>x</script>&amp;ü<!--"
    page = report_html(report(*written(text + "\u202e\udcff\x1b")), fragment=fragment)
    assert Markup(page).tags == Markup(report_html(report(*written("x" * 60)), fragment=fragment)).tags
    assert text + r"\u202e\udcff\x1b" in Markup(page).text
    assert page.isascii() and not any(each in page for each in ("<script", "src=", "href=", "url("))
    assert page.startswith("<article" if fragment else "<!DOCTYPE")


def test_no_value_begins_a_field_or_line_of_postgrey() -> None:
    batches = [Batch(written("a, recipient=c> to=<d\n\udcff"), [])]
    assert [(line.count(", recipient="), line.isprintable()) for line in postgrey_lines(batches)] == [(1, True)] * 4
    assert [(line.count(" to=<"), line.isprintable()) for line in postgreyreport_lines(batches)] == [(1, True)]


def test_the_most_waits_that_are_followed_fit_the_memory() -> None:
    waits = OpenWaits()
    waits.add(*at(0, "new"))  # Tables are loaded.
    tracemalloc.start()
    try:
        for number in range(1_300):
            client = f"10.0.{number % 20}.7"
            waits.add(
                *at(number, "new", client=client, client_name="unknown", sender=f"first.last{number}@example.net")
            )
        # Only what goes with them: a table of the whole process may have grown meanwhile.
        gc.collect()
        size, _ = tracemalloc.get_traced_memory()
        del waits
        gc.collect()
        size -= tracemalloc.get_traced_memory()[0]
    finally:
        tracemalloc.stop()
    assert size / 1_300 > 100
    assert size / 1_300 * (report_waits.REPORT_WAITS + figures.REPORT_CLIENTS) < 80 * 10**6


def test_a_late_client_with_much_mail_is_ranked_beyond_the_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(figures, "REPORT_CLIENTS", 4)
    clients = [*(f"10.0.{number}.7" for number in range(9)), *["10.1.0.7"] * 3, "10.2.0.7", "10.3.0.7"]
    found = report(*(at(n, "new", client=each, client_name="", sender=f"s{n}x@a") for n, each in enumerate(clients)))
    assert found["approximate"] and (found["stopped_others"][0]["client"], found["total"]["stopped"]) == (
        "10.1.0.7",
        14,
    )
