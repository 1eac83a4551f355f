"""The comparison of answers, the verdict, and malformed answers."""

from typing import Any

import pytest

from raftcluster.errors import Damaged, FrameError, Unavailable
from raftcluster.internal import limits
from raftcluster.storage.digest import Ranges
from raftcluster.verification.answer import TABLES, Answer, KeyRange
from raftcluster.verification.report import (
    DIFFERENT,
    EQUAL,
    SILENT,
    UNREADABLE,
    NodeFinding,
    VerificationReport,
    common_index,
    compare_rows,
    compare_tables,
    differing,
)
from raftcluster.verification.table_checker import row_digest

Rows = dict[bytes, bytes]
ROWS: Rows = {number.to_bytes(4): b"value %d" % number for number in range(3_000)}


def answer(index: int = 9, **tables: Rows) -> Answer:
    found = Answer(index, is_complete=True)
    for table, rows in tables.items():
        ranges = Ranges()
        found.tables[f"m.{table}"] = [*ranges.add(sorted(rows.items())), ranges.end()]
    return found


def rows_in(rows: Rows, wanted: list[KeyRange], limit: int = limits.VERIFY_ROWS) -> Answer:
    found = Answer()
    for number, each in enumerate(wanted):
        held = sorted(key for key in rows if each.holds(key))[:limit]
        found.rows[number] = {key: row_digest(rows[key]) for key in held}
    return found


def report(answers: dict[str, Answer], silent: dict[str, str] | None = None) -> VerificationReport:
    reasons = silent or {}
    nodes = [NodeFinding.of(name, name, answers.get(name), reasons.get(name, "")) for name in (*answers, *reasons)]
    return VerificationReport(9, nodes, compare_tables(answers, list(reasons)), [], 0)


def test_identical_tables_pass_verification() -> None:
    answers = {name: answer(t=ROWS) for name in ("mx1", "mx2", "mx3")}
    (table,) = compare_tables(answers, [])
    assert table.rows == 3_000
    assert set(table.nodes.values()) == {EQUAL}
    assert len(set(table.digests.values())) == 1
    assert differing(list(answers.values())) == []
    assert report(answers).verdict == "sound"
    report(answers).check()


@pytest.mark.parametrize(
    ("change", "odd"),
    [({b"\0\0\0\7": b"other"}, b"\0\0\0\7"), ({b"\0\0\0\7\0": b""}, b"\0\0\0\7\0"), (None, b"\0\0\1\7")],
    ids=["another value", "one too many", "missing"],
)
def test_node_that_differs_from_the_majority_is_reported(change: Rows | None, odd: bytes) -> None:
    theirs = {**ROWS, **change} if change else {key: value for key, value in ROWS.items() if key != odd}
    tables = {"mx1": ROWS, "mx2": theirs, "mx3": ROWS}
    answers = {name: answer(t=rows, same=ROWS) for name, rows in tables.items()}
    assert {each.table: dict(each.nodes) for each in compare_tables(answers, ["mx4"])} == {
        "m.same": {"mx1": EQUAL, "mx2": EQUAL, "mx3": EQUAL, "mx4": SILENT},
        "m.t": {"mx1": EQUAL, "mx2": DIFFERENT, "mx3": EQUAL, "mx4": SILENT},
    }
    (wanted,) = differing(list(answers.values()))
    assert wanted.table == "m.t"
    assert wanted.holds(odd)
    assert sum(wanted.holds(key) for key in ROWS) < 2_000, "not the whole table"
    (row,) = compare_rows([wanted], {name: rows_in(rows, [wanted]) for name, rows in tables.items()}, 4_096)
    assert (row.table, row.key, row.odd) == ("m.t", odd, ["mx2"])
    assert row.nodes["mx1"] == row.nodes["mx3"] != row.nodes["mx2"]


def test_table_mismatch_in_a_two_node_cluster_is_reported_for_both_nodes() -> None:
    answers = {"mx1": answer(t=ROWS), "mx2": answer(t={**ROWS, b"x": b""})}
    (table,) = compare_tables(answers, [])
    assert set(table.nodes.values()) == {DIFFERENT}
    with pytest.raises(Damaged, match=r"m\.t of mx1, mx2"):
        report(answers).check()


def test_table_missing_on_one_node_is_reported_as_different() -> None:
    answers = {"mx1": answer(t=ROWS), "mx2": answer(), "mx3": answer(t=ROWS)}
    (table,) = compare_tables(answers, [])
    assert table.nodes["mx2"] == DIFFERENT
    assert [each.table for each in differing(list(answers.values()))] == ["m.t"]


def test_read_error_is_not_reported_as_replica_divergence() -> None:
    broken = answer(a=ROWS)
    broken.tables["m.b"] = broken.tables["m.a"][:3]
    broken.add({"entries": 1, "troubles": [[TABLES, b"key", "unreadable"]], "more": 0})
    whole = {name: answer(a=ROWS, b=ROWS, c=ROWS) for name in ("mx1", "mx3")}
    answers = {**whole, "mx2": broken}
    states = {each.table: each.nodes["mx2"] for each in compare_tables(answers, [])}
    assert states == {"m.a": EQUAL, "m.b": UNREADABLE, "m.c": UNREADABLE}
    assert differing(list(answers.values())) == []
    assert report(answers).verdict == "damaged"
    with pytest.raises(Damaged, match=r"m\.b, m\.c, tables of mx2"):
        report(answers).check()


def test_verification_is_incomplete_if_a_member_is_unreachable() -> None:
    silent = {"mx3": "cannot reach mx3"}
    good = report({"mx1": answer(t=ROWS), "mx2": answer(t=ROWS)}, silent)
    assert good.verdict == "incomplete"
    with pytest.raises(Unavailable, match=r"no answer from mx3 \(cannot reach mx3\)"):
        good.check()
    assert report({"mx1": answer(t=ROWS), "mx2": answer(t={})}, silent).verdict == "damaged"


def test_row_comparison_stops_where_a_response_was_truncated() -> None:
    wanted = [KeyRange("m.t", b"", None)]
    theirs = {key + b"\0": value for key, value in ROWS.items() if key[-1] % 2}
    answers = {"mx1": rows_in(ROWS, wanted, 100), "mx2": rows_in(theirs, wanted, 100)}
    rows = compare_rows(wanted, answers, 100)
    assert {each.key for each in rows if each.nodes["mx1"]} == set(sorted(ROWS)[:100])
    assert {each.key for each in rows if each.nodes["mx2"]} == {key for key in theirs if key <= sorted(ROWS)[99]}


def test_nodes_are_compared_at_the_log_index_that_most_of_them_report() -> None:
    five, nine, other = answer(5), answer(9), answer(9)
    assert common_index({"mx1": five, "mx2": nine, "mx3": other}) == (9, {"mx2": nine, "mx3": other})
    assert common_index({"mx1": nine, "mx2": five}) == (5, {"mx2": five})
    assert common_index({}) == (0, {})


def test_serialized_report_includes_the_verdict_and_all_findings() -> None:
    answers = {"mx1": answer(t=ROWS), "mx2": answer(t={})}
    answers["mx2"].add({"entries": 7, "troubles": [["log", None, "entry 3 fails its checksum"]], "more": 2})
    document: Any = report(answers).values()
    assert document["verdict"] == "damaged"
    assert document["error"]["code"] == "damaged"
    assert document["nodes"][1]["troubles"] == [{"where": "log", "key": None, "text": "entry 3 fails its checksum"}]
    assert document["nodes"][1]["more_troubles"] == 2
    assert document["nodes"][1]["log_entries"] == 7


RANGE = [b"key", 1, bytes(32)]
NONSENSE: list[Any] = [
    None,
    [],
    {},
    {"armed": False},
    {"index": "9"},
    {"table": b"m.t", "ranges": []},
    {"table": "m.t", "ranges": None},
    {"table": "m.t", "ranges": [[b"key", 1, bytes(31)]]},
    {"table": "m.t", "ranges": [[b"key", -1, bytes(32)]]},
    {"table": "m.t", "ranges": [["key", 1, bytes(32)]]},
    {"table": "m.t", "ranges": [RANGE[:2]]},
    {"range": 0, "rows": [[b"key", bytes(32)]]},
    {"range": None, "rows": []},
    {"entries": 1, "troubles": [["m.t", "key", ""]], "more": 0},
    {"entries": 1, "troubles": None, "more": 0},
]


@pytest.mark.parametrize("frame", NONSENSE, ids=repr)
def test_malformed_verification_response_is_rejected(frame: Any) -> None:
    with pytest.raises(FrameError):
        Answer().add(frame)


def test_error_message_from_a_member_is_truncated() -> None:
    with pytest.raises(Unavailable) as raised:
        Answer().add({"error": "x" * limits.MIB})
    assert len(str(raised.value)) <= limits.KIB


@pytest.mark.slow
def test_oversized_verification_response_is_rejected() -> None:
    found = Answer()
    piece = {"table": "m.t", "ranges": [[b"k" * 500, 1, bytes(32)]] * 10_000}
    for _ in range(12):
        found.add(piece)
    with pytest.raises(FrameError, match="bytes of digests"):
        found.add(piece)
