"""Audit trails and events for the changes that operators and applications make to the greylist."""

from collections.abc import Iterator
from typing import Final

from raftcluster.events.audit import NAMED_ITEMS, PAGE_CHANGES, Audited, AuditTrail, TrailStep, author_fields, missed
from raftcluster.events.catalogue import EventKind
from raftcluster.internal.host import Host
from raftcluster.machine import ReadTables
from raftcluster.mail import trail
from raftcluster.mail.greylist.dns.blocklists import without_keys
from raftcluster.mail.greylist.lists import machine as lists
from raftcluster.mail.greylist.machine.machine import (
    NAME,
    RecordsAct,
    read_audit_entries,
    read_settings,
    read_settings_changes,
    read_settings_history,
)

EVENT_KINDS: Final = (
    EventKind(
        "5c7eedc5-b36d-4af3-8eaf-8988a8024159",
        "greylist-configured",
        "notice",
        (
            "greylist settings revision {revision}: {settings}, "
            "changed by {author} at {origin}, {changed}, reason: {reason}"
        ),
        "The settings of the greylist were changed.",
    ),
    EventKind(
        "4b597756-bca3-471c-85c3-4016391e61ff",
        "greylist-lists-changed",
        "notice",
        (
            "greylist lists revision {revision}: {what} {entries} ({count} in all), "
            "by {author} at {origin}, {changed}, reason: {reason}"
        ),
        "Entries of the greylist's lists were added or removed.",
    ),
    EventKind(
        "cbfb5cc8-b1a5-42ea-a8d3-192fd385ce3b",
        "greylist-forgotten",
        "notice",
        "greylist records were forgotten: {what}, by {author} at {origin}, {changed}, reason: {reason}",
        "Greylist records were deleted with `greylist forget`; `what` names the condition.",
    ),
    EventKind(
        "cb5000b3-6dc6-472d-bd3c-9e0694186237",
        "greylist-imported",
        "notice",
        "greylist records were imported: {what}, by {author} at {origin}, {changed}, reason: {reason}",
        "An import of greylist records has begun.",
    ),
    EventKind(
        "a3f6c1d2-7b48-4e95-8d0a-52c9e7b41f63",
        "greylist-missed",
        "warning",
        "changes {first} to {last} of the greylist's {part} were made while this node was away and are no longer kept",
        "Changes of the greylist's `settings`, `lists` or `records` that were made while this node was down are no "
        "longer recorded. Other nodes have the events.",
    ),
)
_RECORDS_EVENTS: Final = {"forgotten": "greylist-forgotten", "imported": "greylist-imported"}


class SettingsTrail(AuditTrail):
    """Audit trail of the revisions of the greylist's settings."""

    name = "greylist"
    machine = NAME
    is_polled = True  # Every check is a command of this machine.

    def last_number(self, host: Host) -> int:
        return host.query(NAME, lambda tables, _: read_settings(tables).revision)

    def newest(self, host: Host, limit: int) -> Iterator[Audited]:
        history = host.query(NAME, lambda tables, _: read_settings_history(tables, limit))
        for revision, settings, author, reason, time, node in history:
            yield Audited(time, "greylist", revision, "configure", ", ".join(settings), author, node, reason)

    def steps_after(self, host: Host, number: int) -> Iterator[TrailStep]:
        changes = host.query(NAME, lambda tables, _: read_settings_changes(tables, number, PAGE_CHANGES))
        if changes and changes[0][0] > number + 1:
            yield missed("greylist-missed", number, changes[0][0], part="settings")
        for revision, settings, author, reason, time, node in changes:
            shown = [_shown(name, value) for name, value in settings.items()]
            fields = {"revision": revision, "settings": shown, **author_fields(author, reason, node, time)}
            yield TrailStep(revision, "greylist-configured", fields)


def _shown(setting: str, value: object) -> str:
    """Format a setting and its value for display, with blocklist access keys masked."""
    return f"{setting} {without_keys(str(value)) if setting == 'dnsbl' else value}"


class ListsTrail(AuditTrail):
    """Audit trail of the revisions of the greylist's lists."""

    name = "lists"
    machine = lists.NAME

    def last_number(self, host: Host) -> int:
        return host.query(lists.NAME, lambda tables, _: lists.read_revision(tables))

    def newest(self, host: Host, limit: int) -> Iterator[Audited]:
        def read(tables: ReadTables, now: int) -> list[lists.ListChange]:
            return lists.read_changes(tables, max(0, lists.read_revision(tables) - limit), limit)

        for each in reversed(host.query(lists.NAME, read)):
            subject = ", ".join(_entries(each)[:NAMED_ITEMS])
            if each.number > NAMED_ITEMS:
                subject += f" and {each.number - NAMED_ITEMS} more"
            yield Audited(each.time, "lists", each.revision, each.what, subject, each.author, each.node, each.reason)

    def steps_after(self, host: Host, number: int) -> Iterator[TrailStep]:
        changes = host.query(lists.NAME, lambda tables, _: lists.read_changes(tables, number, PAGE_CHANGES))
        if changes and changes[0].revision > number + 1:
            yield missed("greylist-missed", number, changes[0].revision, part="lists")
        for each in changes:
            fields = {
                "revision": each.revision,
                "what": each.what,
                "entries": _entries(each),
                "count": each.number,
                **author_fields(each.author, each.reason, each.node, each.time),
            }
            yield TrailStep(each.revision, "greylist-lists-changed", fields)


def _entries(change: lists.ListChange) -> list[str]:
    return [f"{effect} {kind} {pattern}" for effect, kind, pattern, _ in change.entries]


class RecordsTrail(AuditTrail):
    """Audit trail of the operations that forgot or imported records."""

    name = "acts"
    machine = NAME
    is_polled = True

    def last_number(self, host: Host) -> int:
        return host.query(NAME, lambda tables, _: trail.read_newest(tables))

    def newest(self, host: Host, limit: int) -> Iterator[Audited]:
        def read(tables: ReadTables, now: int) -> list[RecordsAct]:
            return read_audit_entries(tables, max(0, trail.read_newest(tables) - limit), limit)

        for entry in reversed(host.query(NAME, read)):
            yield Audited(
                entry.time, "records", entry.number, entry.what, entry.detail, entry.author, entry.node, entry.reason
            )

    def steps_after(self, host: Host, number: int) -> Iterator[TrailStep]:
        entries = host.query(NAME, lambda tables, _: read_audit_entries(tables, number, PAGE_CHANGES))
        if entries and entries[0].number > number + 1:
            yield missed("greylist-missed", number, entries[0].number, part="records")
        for entry in entries:
            fields = {"what": entry.detail, **author_fields(entry.author, entry.reason, entry.node, entry.time)}
            yield TrailStep(entry.number, _RECORDS_EVENTS[entry.what], fields)
