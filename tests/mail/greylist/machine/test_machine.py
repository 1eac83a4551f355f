"""The replicated greylist: commands, settings, and a clean-up that is bounded, complete and never early."""

from collections.abc import Callable
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftcluster import codec
from raftcluster.errors import Rejected
from raftcluster.internal import limits
from raftcluster.internal.machines.feature_gate import FeatureGate
from raftcluster.internal.machines.machine_parts import STATE
from raftcluster.machine import StateMachine
from raftcluster.mail.greylist.machine.check import CHECK_BYTES, HASHED, HEAD, NULL_SENDER
from raftcluster.mail.greylist.machine.expiry import EXPIRY, RECORDS, ROW_KEYS
from raftcluster.mail.greylist.machine.machine import (
    SETTINGS,
    TICK_KEYS,
    GreylistMachine,
    read_record_count,
    read_settings,
    read_settings_history,
    read_totals,
)
from raftcluster.mail.greylist.machine.record import COUNT_MAX, NODES_MAX, Record, node_label
from tests.mail.greylist.machine.greylist_host import (
    DAY,
    DELAY,
    HOUR,
    LIFE,
    NODE,
    WINDOW,
    GreylistHost,
    change,
    check,
    decode_result,
    key,
)
from tests.support.histories import shorten_histories
from tests.support.local_host import LocalTables

OTHER = node_label("node-0")


@pytest.fixture
def cluster() -> GreylistHost:
    return GreylistHost()


def test_greylist_machine_implements_the_state_machine_protocol() -> None:
    assert isinstance(GreylistMachine(), StateMachine)


def test_triplet_is_deferred_until_the_delay_has_elapsed(cluster: GreylistHost) -> None:
    began = cluster.now
    assert cluster.check(1) == ["defer", began, False, DELAY, 0]
    cluster.now = began + DELAY - 1
    assert cluster.check(1, node=OTHER) == ["defer", began, False, 1, 0]
    cluster.now = began + DELAY
    assert cluster.check(1) == ["pass", began, False, 0, DELAY]
    assert cluster.check(1) == ["pass", began, True, 0, 0]
    assert cluster.record(1) == Record(
        began, cluster.now, cluster.now + LIFE, True, ((OTHER, 1, 0), (NODE, 1, 2)), b"triplet"
    )
    assert read_totals(cluster.rows) == {OTHER: (1, 0, 0, 0), NODE: (1, 2, 1, 0)}
    assert read_record_count(cluster.rows) == 1


@pytest.mark.parametrize(("flags", "extended"), [(0, True), (NULL_SENDER, False)])
def test_accepted_mail_extends_record_expiry_except_for_the_null_sender(
    cluster: GreylistHost, flags: int, extended: bool
) -> None:
    cluster.check(1, flags=flags)
    cluster.now += DELAY
    passed_at = cluster.now
    cluster.check(1, flags=flags)
    cluster.now = passed_at + LIFE - 1
    assert cluster.check(1, flags=flags)[0] == "pass"
    cluster.now = passed_at + LIFE
    assert cluster.check(1, flags=flags)[0] == ("pass" if extended else "defer")


def test_retry_after_the_window_resets_the_delay_and_counters(cluster: GreylistHost) -> None:
    began = cluster.now
    cluster.check(1)
    cluster.now = began + WINDOW
    assert cluster.check(1, node=OTHER) == ["defer", cluster.now, False, DELAY, 0]
    assert cluster.record(1) == Record(
        cluster.now, cluster.now, cluster.now + WINDOW, False, ((OTHER, 1, 0),), b"triplet"
    )
    assert cluster.indexed() == [key(1)], "its place in the index is still the first one"


def test_check_in_privacy_mode_erases_the_stored_plaintext_triplet(cluster: GreylistHost) -> None:
    cluster.check(1)
    assert cluster.record(1).triplet == b"triplet"
    hashed = HEAD.pack(0, key(1), NODE, HASHED) + b"c" * 16
    cluster.propose("greylist", hashed)
    assert cluster.record(1).triplet == b""
    cluster.propose("greylist", HEAD.pack(0, key(1), OTHER, HASHED) + b"c" * 16)
    assert cluster.record(1).triplet == b""


def test_counters_saturate_at_their_maximum(cluster: GreylistHost) -> None:
    full = Record(cluster.now, cluster.now, cluster.now + WINDOW, False, ((NODE, COUNT_MAX, COUNT_MAX),), b"t")
    cluster.rows.put(RECORDS, key(1), full.pack())
    cluster.check(1)
    cluster.now += DELAY
    cluster.check(1)
    assert cluster.record(1).counters == ((NODE, COUNT_MAX, COUNT_MAX),)


def test_record_keeps_counters_for_a_limited_number_of_nodes(cluster: GreylistHost) -> None:
    counters = tuple((b"n%07d" % number, 1, 0) for number in range(NODES_MAX))
    cluster.rows.put(
        RECORDS, key(1), Record(cluster.now, cluster.now, cluster.now + WINDOW, False, counters, b"t").pack()
    )
    assert cluster.check(1, node=b"zzzzzzzz")[0] == "defer"
    assert cluster.record(1).counters == counters
    cluster.check(1, node=b"n0000003")
    assert cluster.record(1).counters[3] == (b"n0000003", 2, 0)


@pytest.mark.parametrize(
    "command",
    [
        None,
        [],
        "c",
        5,
        {},
        ["x", 1],
        b"",
        check(1)[: HEAD.size - 1],
        HEAD.pack(0, key(1), NODE, 128),
        HEAD.pack(0, key(1), NODE, HASHED) + b"short",
        check(1, triplet=b"x" * 20_000),
        ["settings"],
        change(None),
        change({}),
        change([]),
        change({"colour": 1}),
        change({5: 1}),
        change({"delay": 100}, author=None),
        change({"delay": 100}, reason="x" * 2000),
        change({"delay": [1]}),
        change({"lab": "x"}),
    ],
)
def test_malformed_commands_are_rejected_and_leave_no_trace(cluster: GreylistHost, command: Any) -> None:
    cluster.check(7)
    before = cluster.rows.image()
    with pytest.raises(Rejected):
        cluster.propose("greylist", command)
    assert cluster.rows.image() == before


# --- settings


def test_settings_changes_are_applied_and_recorded_in_the_history(cluster: GreylistHost) -> None:
    assert cluster.propose("greylist", change({"delay": 300, "window": 7200})) == 1
    assert cluster.propose("greylist", change({"window": None, "text": "Wait %s s"}, expected=1)) == 2
    assert (read_settings(cluster.rows).revision, read_settings(cluster.rows).changes) == (
        2,
        {"delay": 300, "text": "Wait %s s"},
    )
    newest, oldest = read_settings_history(cluster.rows, 10)
    assert newest == [2, {"text": "Wait %s s", "window": None}, "me", "why", cluster.now, "mx1"]
    assert oldest[:2] == [1, {"delay": 300, "window": 7200}]
    assert read_settings_history(cluster.rows, 1) == [newest]


def test_invalid_settings_change_nothing(cluster: GreylistHost) -> None:
    cluster.propose("greylist", change({"window": 7200}))
    with pytest.raises(Rejected, match=r"window of 7200 s .* delay of 7200 s"):
        cluster.propose("greylist", change({"delay": 7200}))
    assert (read_settings(cluster.rows).revision, read_settings(cluster.rows).changes) == (1, {"window": 7200})


def test_settings_change_with_a_wrong_expected_revision_is_rejected(cluster: GreylistHost) -> None:
    with pytest.raises(Rejected, match="at revision 0, not 3") as caught:
        cluster.propose("greylist", change({"delay": 300}, expected=3))
    assert caught.value.code == "revision-mismatch"


def test_settings_history_is_bounded(cluster: GreylistHost, monkeypatch: pytest.MonkeyPatch) -> None:
    shorten_histories(monkeypatch, 5)
    for number in range(12):
        cluster.propose("greylist", change({"delay": 100 + number}))
    assert [row[0] for row in read_settings_history(cluster.rows, 100)] == [12, 11, 10, 9, 8]
    assert len(cluster.rows.rows[SETTINGS]) == 6


def test_check_with_stale_settings_returns_the_current_settings(cluster: GreylistHost) -> None:
    cluster.propose("greylist", change({"delay": 300}))
    before = cluster.rows.image()
    assert cluster.check(1, revision=0) == ["settings", 1, {"delay": 300}]
    assert cluster.rows.image() == before
    assert cluster.check(1, revision=1)[3] == 300_000


def test_settings_change_takes_effect_within_the_same_log_entry(cluster: GreylistHost) -> None:
    commands = [check(1), change({"delay": 300}), check(2, revision=1)]
    first, revision, second = map(decode_result, cluster.entry("greylist", commands))
    assert (first[3], revision, second[3]) == (DELAY, 1, 300_000)


def test_shortening_the_delay_lets_already_deferred_mail_pass_sooner(cluster: GreylistHost) -> None:
    cluster.check(1)
    expires = cluster.record(1).expires
    cluster.propose("greylist", change({"delay": 60, "window": 120}))
    cluster.now += 60_000
    assert cluster.check(1, revision=1)[0] == "pass"
    assert cluster.record(1).expires > expires


def test_settings_are_reloaded_after_a_snapshot_replaces_the_tables(cluster: GreylistHost) -> None:
    cluster.check(1)
    ahead = GreylistHost()
    ahead.propose("greylist", change({"delay": 300}))
    cluster.rows.rows = ahead.rows.rows
    assert cluster.check(2) == ["settings", 1, {"delay": 300}]


def test_lab_mode_can_be_enabled_on_a_new_cluster_but_not_disabled(cluster: GreylistHost) -> None:
    assert cluster.propose("greylist", change({"lab": True, "delay": 3})) == 1
    assert cluster.propose("greylist", change({"lab": True, "delay": 2})) == 2
    with pytest.raises(Rejected, match="lab cluster"):
        cluster.propose("greylist", change({"lab": False, "delay": 100}))
    assert cluster.check(1, revision=2)[3] == 2000


@pytest.mark.parametrize("earlier", [check(1), change({"delay": 100}), change({"lab": False})])
def test_lab_mode_cannot_be_enabled_once_the_cluster_is_in_use(cluster: GreylistHost, earlier: Any) -> None:
    cluster.propose("greylist", earlier)
    with pytest.raises(Rejected, match="lab cluster"):
        cluster.propose("greylist", change({"lab": True}))
    with pytest.raises(Rejected, match="no lab cluster"):
        cluster.propose("greylist", change({"delay": 3}))


# --- expiry


def test_expiry_index_packs_many_keys_into_one_row(cluster: GreylistHost) -> None:
    cluster.entry("greylist", [check(number) for number in range(ROW_KEYS + 1)])
    assert [len(row) // 16 for row in cluster.rows.rows[EXPIRY].values()] == [ROW_KEYS, 1]


def test_expired_record_is_deleted(cluster: GreylistHost) -> None:
    expires = cluster.now + WINDOW
    cluster.check(1)
    cluster.now = expires - 1
    cluster.idle()
    assert key(1) in cluster.rows.rows[RECORDS]
    cluster.now = expires + HOUR + 60_000
    cluster.idle()
    assert not cluster.rows.rows[RECORDS]
    assert not cluster.rows.rows[EXPIRY]
    assert read_record_count(cluster.rows) == 0


def test_renewed_record_is_reindexed_under_its_new_expiry(cluster: GreylistHost) -> None:
    cluster.check(1)
    cluster.now += DELAY
    cluster.check(1)
    expires = cluster.record(1).expires
    cluster.now += WINDOW + HOUR
    cluster.idle()
    assert cluster.indexed() == [key(1)]
    cluster.now = expires - 1
    cluster.idle()
    assert cluster.record(1).expires == expires
    cluster.now = expires + HOUR + 60_000
    cluster.idle()
    assert not cluster.rows.rows[RECORDS]


def test_unexpired_record_stays_in_the_expiry_index(cluster: GreylistHost) -> None:
    cluster.now -= cluster.now % 60_000
    cluster.propose("greylist", change({"delay": 60, "window": 3600, "life": 3601}))
    began = cluster.now
    cluster.check(1, revision=1)
    cluster.now = began + 60_000
    cluster.check(1, revision=1)
    cluster.now = began + 3_660_000
    cluster.idle()
    assert cluster.check(1, revision=1)[2], "it has passed before"


@pytest.fixture
def unpaced(cluster: GreylistHost) -> None:
    """Disable all features, as while a member runs an old release."""
    machine = GreylistMachine()
    machine.gate = FeatureGate(LocalTables(["facts"]), machine.features)
    cluster.machines["greylist"] = machine


@pytest.mark.usefixtures("unpaced")
def test_cleanup_work_per_log_entry_is_bounded(cluster: GreylistHost) -> None:
    for start in range(0, 4000, 500):
        cluster.entry("greylist", [check(number) for number in range(start, start + 500)])
    cluster.now += WINDOW + 2 * HOUR
    for checks in (0, 1, 100, 0):
        before = len(cluster.rows.rows[RECORDS])
        began = cluster.now
        cluster.entry("greylist", [check(10_000 + cluster.index * 1000 + number) for number in range(checks)])
        gone = before + checks - len(cluster.rows.rows[RECORDS])
        budget = TICK_KEYS + checks
        assert budget <= gone < budget + ROW_KEYS
        assert cluster.now == began


@pytest.mark.slow
@pytest.mark.usefixtures("unpaced")
def test_cleanup_keeps_up_with_a_steady_load(cluster: GreylistHost) -> None:
    """With 500 new triplets an hour and no retries, the table holds little more than one retry window of them."""
    for hour in range(24 * 3):
        for part in range(5):
            start = hour * 500 + part * 100
            cluster.entry("greylist", [check(start + number) for number in range(100)])
            cluster.now += HOUR // 5
    assert len(cluster.rows.rows[RECORDS]) <= 500 * (48 + 2)
    assert sorted(cluster.indexed()) == sorted(cluster.rows.rows[RECORDS])


def test_empty_log_entry_causes_no_writes(cluster: GreylistHost) -> None:
    cluster.check(1)
    cluster.now += 60_000
    cluster.idle()
    before = cluster.rows.writes
    cluster.idle()
    assert cluster.rows.writes == before


Step = tuple[int, list[tuple[int, int, int]]]  # (milliseconds that pass, checks: key, node, flags)
STEPS = st.lists(
    st.tuples(
        st.one_of(st.integers(0, 90_000), st.integers(0, 4 * HOUR), st.integers(0, 2 * DAY)),
        st.lists(st.tuples(st.integers(0, 8), st.integers(0, 2), st.integers(0, 1)), max_size=12),
    ),
    max_size=40,
)
SETTINGS_OF_THE_MODEL = {"delay": 60, "window": 3600, "life": 3 * 86_400}


class ReferenceGreylist:
    """A reference model of the greylist, without an index, a clean-up or bytes."""

    def __init__(self) -> None:
        self.known: dict[int, dict[str, Any]] = {}

    def check(self, number: int, now: int, null_sender: bool) -> list[Any]:
        record = self.known.get(number)
        if record is None or now >= record["expires"]:
            self.known[number] = {"first": now, "expires": now + HOUR, "passed": False}
            return ["defer", now, False, 60_000, 0]
        waited = now - record["first"]
        if not record["passed"] and waited < 60_000:
            return ["defer", record["first"], False, 60_000 - waited, 0]
        before = record["passed"]
        if not (before and null_sender):
            record["expires"] = max(record["expires"], now + 3 * DAY)
        record["passed"] = True
        return ["pass", record["first"], before, 0, 0 if before else waited]


def play(cluster: GreylistHost, steps: list[Step], on_results: Callable[[list[Any], Step], None]) -> None:
    cluster.propose("greylist", change(SETTINGS_OF_THE_MODEL))
    for step in steps:
        cluster.now += step[0]
        commands = [
            check(number, node=node_label(f"node-{node}"), flags=flags, revision=1) for number, node, flags in step[1]
        ]
        on_results(cluster.entry("greylist", commands), step)


@pytest.mark.slow
@given(STEPS)
def test_results_match_a_reference_model(steps: list[Step]) -> None:
    cluster, reference = GreylistHost(), ReferenceGreylist()

    def on_results(results: list[Any], step: Step) -> None:
        assert [decode_result(each) for each in results] == [
            reference.check(number, cluster.now, bool(flags)) for number, _, flags in step[1]
        ]
        rows = cluster.rows.rows[RECORDS]
        assert sorted(cluster.indexed()) == sorted(rows), "every record is in the index once"
        assert read_record_count(cluster.rows) == len(rows)
        for number, known in reference.known.items():
            if cluster.now < known["expires"]:
                record = cluster.record(number)
                assert (record.first, record.expires, record.passed) == (
                    known["first"],
                    known["expires"],
                    known["passed"],
                )

    play(cluster, steps, on_results)
    cluster.now += 3 * DAY + 2 * HOUR
    cluster.idle()
    assert not cluster.rows.rows[RECORDS], "what expired is gone"
    assert not cluster.rows.rows[EXPIRY]
    checks = sum(len(checks) for _, checks in steps)
    assert sum(deferred + passed for deferred, passed, *_ in read_totals(cluster.rows).values()) == checks


@pytest.mark.slow
@given(STEPS, st.integers(0, 39))
def test_replicas_stay_byte_identical_when_one_restarts(steps: list[Step], restart: int) -> None:
    """The second replica's machine is recreated between two entries and keeps only its tables."""
    one, other = GreylistHost(), GreylistHost()
    images: list[bytes] = []
    play(one, steps, lambda *_: images.append(one.rows.image()))

    def compare(_: list[Any], __: Step) -> None:
        nonlocal restart
        assert other.rows.image() == images.pop(0)
        restart -= 1
        if restart == 0:
            other.machines["greylist"] = GreylistMachine()

    play(other, steps, compare)
    assert one.rows.image() == other.rows.image()


def test_state_table_does_not_grow_with_the_number_of_records(cluster: GreylistHost) -> None:
    cluster.entry("greylist", [check(number) for number in range(1000)])
    assert len(cluster.rows.rows[STATE]) <= 3
    assert len(codec.pack(list(cluster.rows.rows[STATE].items()))) < 200
    assert CHECK_BYTES < limits.OPERATION_BYTES
