"""Decisions about members and certificates are recorded with author, origin and reason. Other commands are not."""

from typing import Any

import pytest

from raftcluster.errors import Rejected
from raftcluster.membership.state import audit_trail
from raftcluster.membership.state.audit_trail import ITSELF, MembershipChange, attributed
from raftcluster.membership.state.machine import COMMANDS
from raftcluster.membership.state.records import SCHEMA
from raftcluster.membership.trust.generations import COLLECT_TIMEOUT_MS
from tests.support.cluster_log import Log, genesis, pin
from tests.support.histories import shorten_histories

CLUSTER_INFO = ["c1", "mail", False, "mta/1.0", SCHEMA, "standalone", "n1"]
FOUNDER = ["n1", "mx1", "192.0.2.1", 9777, "mta/1.0"]
JOINER = ["n2", "mx2", "192.0.2.2", 9777, "mta/1", SCHEMA, "standalone", "t2", b"csr-n2".ljust(32), b"csr-n2"]


class AuditedLog(Log):
    """A log whose commands have an author, and its newest audit entries."""

    def apply_attributed(
        self, *command: Any, author: str = "admin", origin: str = "mx1", reason: str = "so it is"
    ) -> Any:
        return self.apply(*attributed(list(command), author, origin, reason))

    def entries(self) -> list[str]:
        return [f"{each.action} {each.subject}" for each in audit_trail.read_changes(self.rows, 0, 100)]

    def newest(self) -> MembershipChange:
        return audit_trail.read_newest(self.rows, 1)[0]


def founded() -> AuditedLog:
    log = AuditedLog()
    log.apply_attributed(*genesis(CLUSTER_INFO, FOUNDER))
    return log


def joined() -> AuditedLog:
    """Return a cluster of two members, just after the second one's join has completed."""
    log = founded()
    log.apply_attributed("invite", "t2", b"k" * 32, "mx2", 60, [])
    log.apply_attributed("begin", "x", JOINER, author="mx2", origin="192.0.2.2")
    complete_generation(log, 2)
    return log


def complete_generation(log: AuditedLog, number: int) -> None:
    """Complete the pending generation, with n1 as the only member that acts."""
    log.apply("csr", number, "n1", b"csr-n1")
    log.mint()
    log.trust("n1")
    log.switch("n1")
    log.apply("retire", number)


def test_audit_entry_records_author_origin_time_and_reason() -> None:
    log = joined()
    log.apply_attributed("invite", "t3", b"k" * 32, "mx3", 60, [])
    log.apply_attributed("revoke", "t3")
    log.apply_attributed("address", "n2", "2001:db8::2", 9778)
    log.apply_attributed("transfer", "")
    log.apply_attributed("transfer", "n2")
    number = log.apply_attributed("rotate", "x", ["n2"], True)
    log.apply_attributed("abort", number, "an administrator")
    log.apply_attributed("rotate", "x", [], True, author=ITSELF)
    log.time += COLLECT_TIMEOUT_MS
    assert log.apply_attributed("overdue", number + 1, author=ITSELF) is False
    log.apply_attributed("leaving", "n2")
    log.apply("removed", "n2")
    log.time += 1
    log.apply_attributed("destroy", "e1", "mail", True, "the end", False)
    assert log.entries() == [
        "init mail",
        "invite mx2 (token t2)",
        "join mx2 (token t2)",
        "invite mx3 (token t3)",
        "revoke mx3 (token t3)",
        "move mx2 to [2001:db8::2]:9778",
        "transfer to whoever has most",
        "transfer mx2",
        "rotate generation 3 without mx2",
        "abort generation 3",
        "rotate generation 4",
        "abort generation 4: mx1, mx2 did not answer within 10 s",
        "remove mx2",
        "destroy mail",
    ]
    assert log.newest() == MembershipChange(14, log.time, "destroy", "mail", "admin", "mx1", "so it is")
    (join,) = [each for each in audit_trail.read_newest(log.rows, 100) if each.action == "join"]
    assert (join.author, join.origin) == ("mx2", "192.0.2.2")


def test_automatic_commands_are_not_audited() -> None:
    log = AuditedLog()
    log.apply(*genesis(CLUSTER_INFO, FOUNDER))
    log.apply("invite", "t2", b"k" * 32, "mx2", 60, [])
    log.apply("begin", "x", JOINER)
    assert log.entries() == []
    assert len(log.view.members) == 2
    log.apply_attributed("csr", 2, "n1", b"csr-n1")
    assert log.entries() == [], "a step is nobody's decision"


def test_a_refused_command_is_not_recorded() -> None:
    log = founded()
    assert log.refused(*attributed(["leaving", "n1"], "admin", "mx1", "")) == "last-voter"
    assert log.refused(*attributed(["transfer", "n9"], "admin", "mx1", "")) == "no-member"
    assert log.entries() == ["init mail"]


def test_a_repeated_join_request_is_recorded_once() -> None:
    log = founded()
    log.apply_attributed("invite", "t2", b"k" * 32, "mx2", 60, [])
    for _ in range(3):
        log.apply_attributed("begin", "x", JOINER, author="mx2", origin="192.0.2.2")
    assert log.entries()[2:] == ["join mx2 (token t2)"]
    log.apply_attributed("transfer", "n1")
    log.apply_attributed("transfer", "n1")
    assert log.entries()[3:] == ["transfer mx1", "transfer mx1"], "a decision that is taken twice is"


def test_retried_join_requests_are_logged_once() -> None:
    log = founded()
    for number in (2, 3):
        log.apply_attributed("invite", f"t{number}", b"k" * 32, f"mx{number}", 60, [])
    other = ["n3", "mx3", "192.0.2.3", *JOINER[3:7], "t3", b"csr-n3".ljust(32), b"csr-n3"]
    for _ in range(2):  # the answer is late, and each asks again
        log.apply_attributed("begin", "x", JOINER, author="mx2", origin="192.0.2.2")
        log.apply_attributed("begin", "y", other, author="mx3", origin="192.0.2.3")
    assert log.entries()[3:] == ["join mx2 (token t2)", "join mx3 (token t3)"]
    log.apply_attributed("abort", 2, "so it is")
    log.apply_attributed("begin", "x", JOINER, author="mx2", origin="192.0.2.2")
    assert log.entries()[5:] == ["abort generation 2", "join mx2 (token t2)"], "it was given up, and decided again"
    log = joined()
    log.apply("rotate", "x", ["n2"], True)
    complete_generation(log, 3)
    before = len(log.entries())
    for _ in range(2):
        log.apply_attributed("return", "x", "n2", pin(2, "n2"), b"back", author="mx2", origin="192.0.2.2")
        log.apply_attributed("transfer", "")
    assert log.entries()[before:] == ["return mx2", "transfer to whoever has most", "transfer to whoever has most"]


@pytest.mark.parametrize(
    "note", [None, [], ["a", "b"], ["a", "b", "c", "d"], ["a", "b", 7], ["a", "b", "x" * 1025], ["a", "b", "\udc80"]]
)
def test_command_with_malformed_audit_metadata_is_rejected(note: Any) -> None:
    log = founded()
    machine, rows = log.replicas[0]
    before = dict(rows.rows)
    for command in (
        [audit_trail.ATTRIBUTED, note, ["transfer", ""]],
        [audit_trail.ATTRIBUTED, note],
        [audit_trail.ATTRIBUTED],
    ):
        with pytest.raises(Rejected) as caught:
            machine.apply(command, rows, log.time)
        assert caught.value.code == "malformed"
        assert rows.rows == before


def test_command_with_nested_audit_metadata_is_rejected() -> None:
    inner = attributed(["transfer", ""], "a", "b", "c")
    assert founded().refused(*attributed(inner, "a", "b", "c")) == "malformed"


def test_trimming_keeps_the_newest_entries_without_renumbering_them(monkeypatch: pytest.MonkeyPatch) -> None:
    shorten_histories(monkeypatch, 3)
    log = founded()
    for _ in range(5):
        log.apply_attributed("transfer", "")
    assert [each.number for each in audit_trail.read_changes(log.rows, 0, 100)] == [4, 5, 6]
    assert [each.number for each in audit_trail.read_newest(log.rows, 2)] == [6, 5]
    assert audit_trail.read_count(log.rows) == 6


def test_audit_entries_contain_no_keys() -> None:
    assert set(audit_trail.ACTIONS) <= set(COMMANDS)
    log = joined()
    kept = b"".join(value for (table, _), value in log.rows.rows.items() if table == audit_trail.AUDIT)
    assert b"mx2" in kept
    assert not any(held in kept for held in (b"kkkk", b"csr-n2", pin(2, "n2")))
