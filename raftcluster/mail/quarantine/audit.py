"""Audit trail entries and events for actions on held messages, such as releases and discards."""

from collections.abc import Iterator
from typing import Final

from raftcluster.events.audit import PAGE_CHANGES, Audited, AuditTrail, TrailStep, missed
from raftcluster.events.catalogue import EventKind, Field, utc_time
from raftcluster.internal.host import Host
from raftcluster.machine import ReadTables
from raftcluster.mail import trail
from raftcluster.mail.quarantine.machine import NAME, QuarantineAuditEntry, read_audit_entries

EVENT_KINDS: Final = (
    EventKind(
        "1ebf3686-f0e7-4b1c-84bb-296020495dfe",
        "quarantine-claimed",
        "info",
        "held message {message_id}: a release to recipient {number}, {recipient}, has begun, "
        "by {author} at {origin}, {changed}",
        "The release of a held message to one recipient has started. Another event reports the result, "
        "unless the node crashes.",
    ),
    EventKind(
        "5acf7765-76a0-4df7-8c71-bfa6cf330424",
        "quarantine-delivered",
        "notice",
        "held message {message_id} was handed to Postfix for recipient {number}, {recipient}, "
        "released by {author} at {origin}, {changed}: {detail}",
        "A held message was handed to Postfix for a recipient. `deliveries` counts the deliveries so far. "
        "Postfix's log shows whether it arrived.",
        ("deliveries",),
    ),
    EventKind(
        "951e2c70-c25a-4c38-b2bb-f4d2eb6ab608",
        "quarantine-failed",
        "warning",
        "held message {message_id} was not handed to Postfix for recipient {number}, {recipient}, "
        "released by {author} at {origin}, {changed}: {detail}",
        "A release failed. It can be retried.",
    ),
    EventKind(
        "7c0f4be2-55d3-4a6e-9b17-e2a8c6d1f094",
        "quarantine-reopened",
        "notice",
        "held message {message_id} is released again to recipient {number}, {recipient}, "
        "by {author} at {origin}, {changed}",
        "A held message is being released again, although it was already handed to Postfix for this recipient. "
        "The usual events of a release follow.",
    ),
    EventKind(
        "b94d27a1-0e6c-4f38-8a5b-3d71f9c2e860",
        "quarantine-exported",
        "notice",
        "held message {message_id} was exported with its body by {author} at {origin}, {changed}",
        "An administrator exported a held message, including its body.",
    ),
    EventKind(
        "333219ca-3a0e-4dfb-9f65-632974c20afd",
        "quarantine-discarded",
        "notice",
        "held message {message_id} was discarded by {author} at {origin}, {changed}; "
        "handed to Postfix for {delivered} recipients before",
        "A held message was discarded.",
    ),
    EventKind(
        "7c0b6f0e-52d3-4a86-9d0c-3f4be1a7c925",
        "quarantine-discarded-many",
        "notice",
        "{count} held messages, up to {message_id}, were discarded by {author} at {origin}, {changed}: {reason}",
        "Many held messages were discarded at once.",
    ),
    EventKind(
        "b41d9a57-0e68-4c2f-a3b7-86d5f2c0e413",
        "quarantine-evicted",
        "notice",
        "the oldest held messages have given way at {reason}: {count}, up to {message_id}, at {origin}, {changed}",
        "Held messages were evicted to make room, as the setting `when_full` allows.",
        ("author",),
    ),
    EventKind(
        "e9a2c3d8-6b15-47f0-8c4e-0d7f93b5a261",
        "quarantine-settings",
        "notice",
        "the quarantine's settings were changed by {author} at {origin}, {changed}: {changes}",
        "The settings of the quarantine were changed.",
        ("reason",),
    ),
    EventKind(
        "016f6466-7d18-441b-a270-19e6a9c24869",
        "quarantine-missed",
        "warning",
        "acts {first} to {last} on held messages were done while this node was away and are no longer kept",
        "Releases made while this node was down are no longer recorded. Other nodes have the events.",
    ),
)
_EVENTS: Final = {
    "claimed": "quarantine-claimed",
    "delivered": "quarantine-delivered",
    "failed": "quarantine-failed",
    "reopened": "quarantine-reopened",
    "exported": "quarantine-exported",
    "discarded": "quarantine-discarded",
    "discarded-many": "quarantine-discarded-many",
    "evicted": "quarantine-evicted",
    "settings": "quarantine-settings",
}


class QuarantineTrail(AuditTrail):
    """Audit trail of the quarantine: the steps of releases, exports, discards, evictions and settings changes."""

    name = "quarantine"
    machine = NAME

    def last_number(self, host: Host) -> int:
        return host.query(NAME, lambda tables, _: trail.read_newest(tables))

    def newest(self, host: Host, limit: int) -> Iterator[Audited]:
        def read(tables: ReadTables, now: int) -> list[QuarantineAuditEntry]:
            return read_audit_entries(tables, max(0, trail.read_newest(tables) - limit), limit)

        for entry in reversed(host.query(NAME, read)):
            subject = entry.message.hex()
            if entry.what == "settings":
                subject = entry.address.decode()
            elif entry.what in ("discarded-many", "evicted"):
                subject = f"{entry.deliveries} up to {subject}"
            elif entry.recipient:
                subject += f" to {_address(entry)}"
            yield Audited(
                entry.time, "quarantine", entry.number, entry.what, subject, entry.author, entry.node, entry.detail
            )

    def steps_after(self, host: Host, number: int) -> Iterator[TrailStep]:
        entries = host.query(NAME, lambda tables, _: read_audit_entries(tables, number, PAGE_CHANGES))
        if entries and entries[0].number > number + 1:
            yield missed("quarantine-missed", number, entries[0].number)
        for entry in entries:
            yield TrailStep(entry.number, _EVENTS[entry.what], _fields(entry))


def _fields(entry: QuarantineAuditEntry) -> dict[str, Field]:
    author = {"author": entry.author, "origin": entry.node, "changed": utc_time(entry.time)}
    if entry.what == "settings":
        return {"changes": entry.address.decode(), "reason": entry.detail, **author}
    if entry.what in ("discarded-many", "evicted"):
        return {"message_id": entry.message.hex(), "count": entry.deliveries, "reason": entry.detail, **author}
    if entry.what == "discarded":
        return {"message_id": entry.message.hex(), "delivered": entry.deliveries, **author}
    if entry.what == "exported":
        return {"message_id": entry.message.hex(), **author}
    fields: dict[str, Field] = {
        "message_id": entry.message.hex(),
        "number": entry.recipient,
        "recipient": _address(entry),
        **author,
    }
    if entry.what in ("delivered", "failed"):
        fields["detail"] = entry.detail
    if entry.what == "delivered":
        fields["deliveries"] = entry.deliveries
    return fields


def _address(entry: QuarantineAuditEntry) -> str:
    return entry.address.decode("utf-8", "backslashreplace")
