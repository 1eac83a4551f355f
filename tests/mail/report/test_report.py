"""The greylist report, computed from handwritten mail logs with known outcomes."""

import gc
import json
import tracemalloc
from collections import Counter
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from html.parser import HTMLParser
from random import Random
from time import time
from typing import Any

import pytest

from raftcluster import Rejected, greylist_report, postgrey_lines, postgreyreport_lines, report_html
from raftcluster.mail.greylist.machine.rules import network_of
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
def test_delivery_attempts_are_grouped_by_message_with_outcome_and_delay(story: str) -> None:
    entries, expected, wait = STORIES[story]
    found = report(*entries)
    assert outcomes(found["total"]) == expected
    assert [(each["seconds"], each["why"]) for each in found["longest"]] == ([wait] if wait else [])


def deferral(seconds: float, left: int, node: str = "mx1", **fields: Any) -> Logged:
    return at(seconds, "early" if seconds else "new", node, seconds_left=left, **fields)


def waited(seconds: int, node: str = "mx1") -> Logged:
    return at(seconds, "waited", node, delayed_seconds=seconds)


IPV6: dict[str, Any] = {"client": "2001:db8::25"}
NO_QUORUM: dict[str, Any] = {"action": REJECTED, "degraded": True}
WALKS = {
    "the next host": ([deferral(0.3, 180, "mx2"), waited(300)], 2, "retry"),
    "another address of the host": ([deferral(0.3, 180), waited(300)], 2, "retry"),
    "slow greetings": ([deferral(36, 144, "mx2"), deferral(72, 108, "mx3"), waited(400)], 2, "retry"),
    "a slow greeting over IPv6": ([deferral(20, 160, **IPV6), waited(300, "mx2")], 2, "retry"),
    "the delay ends during a walk": ([deferral(179, 1, "mx2"), waited(181)], 2, "retry"),
    "an early retry at the same host": ([deferral(20, 160), waited(300)], 3, "early"),
    "an early retry at another host": ([deferral(60, 120, "mx2"), waited(300)], 3, "early"),
    "an early walk": ([deferral(1, 179, "mx2"), deferral(30, 150, "mx2"), deferral(31, 149), waited(300)], 3, "early"),
}


@pytest.mark.slow
@pytest.mark.parametrize("skew", [0, -5, 5, -55, 400, -170])
@pytest.mark.parametrize("story", WALKS)
def test_trying_several_mx_hosts_counts_as_one_attempt(story: str, skew: int) -> None:
    later, attempts, why = WALKS[story]
    entries = [
        Logged(node, entry._replace(time=entry.time + skew * (node == "mx2")))
        for node, entry in (deferral(0, 180), *later)
    ]
    found = report(*entries)
    assert outcomes(found["total"]) == "delayed"
    (row,) = found["longest"]
    assert (row["node"], row["attempts"], row["why"]) == ("mx1", attempts, why)
    assert row["seconds"] == later[-1].entry.delayed_seconds
    assert not list(postgreyreport_lines([Batch(sorted(entries, key=lambda each: each.entry.time), [])]))


@pytest.mark.parametrize(
    ("between", "attempts", "why"),
    [
        ([at(6, "new", "mx2")], 2, "retry"),
        ([at(6, "new", **IPV6)], 2, "retry"),
        ([at(6, "unavailable", "mx2", **NO_QUORUM)], 2, "retry"),
        ([at(8_999, "new", **IPV6)], 2, "retry"),
        ([at(300, "new", "mx2")], 3, "forgotten"),
        ([at(300, "new", **OTHER), at(301, "early", "mx2", **OTHER)], 3, "restarted"),
        ([at(60, "new", client_name="mx.example.com", **IPV6), at(61, "early")], 3, "early"),
        ([at(60 * retry + n, "early", f"mx{n}") for retry in range(1, 41) for n in range(3)], 42, "early"),
    ],
)
def test_report_derives_the_cause_of_a_delay_from_delivery_attempts(
    between: list[Logged], attempts: int, why: str
) -> None:
    (row,) = report(at(0, "new"), *between, waited(9_000))["longest"]
    assert (row["attempts"], row["why"], row["seconds"]) == (attempts, why, 9_000)


def test_dual_stack_host_is_identified_by_its_helo_name() -> None:
    nameless = at(0, "new", helo="mx.example.net", client_name="unknown", **IPV6)
    found = report(nameless, at(1, "new", helo="mx.example.net"))
    assert [(row["origin"], row["attempts"]) for row in found["stopped_servers"]] == [("example.net", 1)]
    assert not found["stopped_others"]
    assert outcomes(report(nameless, at(1, "known", helo="mx.example.net"))["total"]) == "at_once"
    assert outcomes(report(nameless, at(1, "known", helo="other.example.net"))["total"]) == "at_once stopped"


def test_recently_deferred_mail_counts_as_waiting() -> None:
    now = time() - START
    found = report(at(now - 5 * HOUR, "new", **BOT), at(now - 60, "new"), until=None)
    assert outcomes(found["total"]) == "waiting stopped"
    assert [each["client"] for each in found["waiting"]] == ["192.0.2.7"]


def test_delayed_mail_is_counted_in_only_one_reporting_period() -> None:
    entries = at(DAY - 60, "new"), at(DAY + 300, "waited")
    assert outcomes(report(*entries, until=START + DAY)["total"]) == "delayed"
    assert outcomes(report(*entries, since=START + DAY)["total"]) == ""


def test_daily_rows_use_local_time_and_include_empty_days() -> None:
    with zone(BERLIN):  # Summer time ends on the second day.
        days = report(*(at(n * HOUR, "known") for n in range(48)), until=START + 3 * DAY)["days"]
    assert [(each["day"][-2:], each["mails"]) for each in days] == [("26", 22), ("27", 25), ("28", 1), ("29", 0)]


@pytest.mark.parametrize("seed", [1, 2])
def test_totals_are_correct_for_interleaved_mails(seed: int) -> None:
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


def test_html_report_mentions_missing_data(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(report_waits, "REPORT_WAITS", 1)
    entries = [*(at(n, "new", recipient=f"{n}@x") for n in range(4)), at(5, "", category=LOG, action=DROPPED, lost=7)]
    page = report_html(greylist_report(lambda _: [Batch(entries, [Notice("mx3", "refused")])]))
    assert "mx3 is missing" in page
    assert "7 entries" in page
    assert "approximate" in page
    assert "no incoming mail" in report_html(report())


@pytest.mark.parametrize("wrong", [{"since": "1d"}, {"since": 1e12}, {"until": float("nan")}, {"limit": 0}])
def test_validation_error_names_the_invalid_argument(wrong: dict[str, Any]) -> None:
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


def entries_containing(text: str) -> list[Logged]:
    fields = dict.fromkeys(("client", "client_name", "helo", "sender", "recipient"), text)
    return [at(300 * n, reason, text, **fields) for n, reason in enumerate(("new", "waited", text, "new"))]


@pytest.mark.parametrize("fragment", [False, True])
def test_values_are_html_escaped(fragment: bool) -> None:
    text = "\"'></td></style><script>x</script>&amp;ü<!--"
    page = report_html(report(*entries_containing(text + "\u202e\udcff\x1b")), fragment=fragment)
    assert Markup(page).tags == Markup(report_html(report(*entries_containing("x" * 60)), fragment=fragment)).tags
    assert text + r"\u202e\udcff\x1b" in Markup(page).text
    assert page.isascii()
    assert not any(each in page for each in ("<script", "src=", "href=", "url("))
    assert page.startswith("<article" if fragment else "<!DOCTYPE")


def test_values_cannot_inject_fields_or_lines_into_postgrey_output() -> None:
    batches = [Batch(entries_containing("a, recipient=c> to=<d\n\udcff"), [])]
    assert [(line.count(", recipient="), line.isprintable()) for line in postgrey_lines(batches)] == [(1, True)] * 4
    assert [(line.count(" to=<"), line.isprintable()) for line in postgreyreport_lines(batches)] == [(1, True)]


@pytest.mark.slow
def test_tracking_deferred_mail_uses_less_than_80_mb() -> None:
    waits = OpenWaits()
    waits.add(*at(0, "new"))  # Tables are loaded.
    tracemalloc.start()
    try:
        for number in range(1_300):
            client = f"10.0.{number % 20}.7"
            waits.add(
                *at(number, "new", client=client, client_name="unknown", sender=f"first.last{number}@example.net")
            )
        # Count only the memory freed with `waits`, since a process-wide table may have grown meanwhile.
        gc.collect()
        size, _ = tracemalloc.get_traced_memory()
        del waits
        gc.collect()
        size -= tracemalloc.get_traced_memory()[0]
    finally:
        tracemalloc.stop()
    assert size / 1_300 > 100
    assert size / 1_300 * (report_waits.REPORT_WAITS + figures.REPORT_CLIENTS) < 80 * 10**6


def test_busiest_client_ranks_first_when_counts_are_approximate(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(figures, "REPORT_CLIENTS", 4)
    clients = [*(f"10.0.{number}.7" for number in range(9)), *["10.1.0.7"] * 3, "10.2.0.7", "10.3.0.7"]
    found = report(*(at(n, "new", client=each, client_name="", sender=f"s{n}x@a") for n, each in enumerate(clients)))
    assert found["approximate"]
    assert (found["stopped_others"][0]["client"], found["total"]["stopped"]) == (
        "10.1.0.7",
        14,
    )


@pytest.mark.slow
@pytest.mark.parametrize("octet", ["0", "9", "10", "99", "199", "249", "255", "256", "300", "00", "07", "", "7\n", "७"])
@pytest.mark.parametrize("form", ["{}.0.2.7", "192.0.{}.7", "192.0.2.{}", "::ffff:192.0.{}.7", "192.0.2.7.{}"])
def test_report_and_greylist_compute_the_same_client_network(form: str, octet: str) -> None:
    client = form.format(octet)
    try:
        expected = network_of(client, 24, 64).decode()
    except Rejected:
        expected = client
    (row,) = report(at(0, "new", client=client, client_name="unknown"))["stopped_others"]
    assert row["origin"] == expected


def with_fields(entries: list[Logged], **fields: Any) -> list[Logged]:
    return [each._replace(entry=each.entry._replace(**fields)) for each in entries]


@pytest.mark.parametrize("field", ["client_name", "seconds_left", "delayed_seconds", "helo", "instance"])
def test_report_accepts_records_with_null_fields(field: str) -> None:
    """Database rows have None for NULL."""
    entries = [at(0, "new"), at(60, "early"), at(300, "waited"), at(400, "new", sender="b@example.net")]
    assert report(*with_fields(entries, **{field: None}))["total"]["mails"] == report(*entries)["total"]["mails"] == 2


@pytest.mark.parametrize("field", ["seconds_left", "delayed_seconds"])
@pytest.mark.parametrize("value", ["300", Decimal(300), timedelta(minutes=5), float("nan"), -1], ids=repr)
def test_invalid_duration_is_treated_as_unknown(field: str, value: object) -> None:
    """A program's own records have such values if they come from a CSV file, a database or a data frame."""

    def total(seconds: object) -> Any:
        entries = [at(0, "new"), at(60, "early", client="198.51.100.9"), at(300, "waited")]
        return report(*with_fields(entries, **{field: seconds}))["total"]

    assert total(value) == total(0)


def test_missing_client_name_is_reported_as_null() -> None:
    entries = with_fields([at(0, "new"), at(300, "waited")], client_name=None)
    result = report(*entries)
    assert '"client_name": null' in json.dumps(result)
    assert entries[0].entry.client in report_html(result)


class NotAvailable:
    """A missing value that is neither true nor false, like `pandas.NA`."""

    def __bool__(self) -> bool:
        raise TypeError("the truth of a missing value is ambiguous")


@pytest.mark.parametrize(
    "helo", [None, float("nan"), NotAvailable(), ["mx.example.net"]], ids=lambda x: type(x).__name__
)
def test_non_string_helo_is_treated_as_missing(helo: object) -> None:
    def mails(value: object) -> int:
        entries = [at(0, "new"), at(2, "new", client="2001:db8::1")]
        return report(*with_fields(entries, helo=value, sender="", client_name="unknown"))["total"]["mails"]

    assert mails("mx.example.net") == 1
    assert mails(helo) == mails("") == 2
