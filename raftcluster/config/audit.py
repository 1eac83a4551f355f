"""The audit trail of configuration changes, which is also the source of the `config-changed` events."""

from collections.abc import Iterator
from itertools import groupby, islice
from operator import attrgetter
from typing import NamedTuple

from raftcluster import codec
from raftcluster.config.history import History
from raftcluster.config.machine import CHANGES, HISTORY, NAME, read_revision
from raftcluster.config.paging import PageBudget
from raftcluster.config.results import ConfigVersion
from raftcluster.events.audit import NAMED_ITEMS, PAGE_CHANGES, Audited, AuditTrail, TrailStep, author_fields, missed
from raftcluster.internal.host import Host
from raftcluster.internal.machines.machine_parts import NUMBER, scan_lazily
from raftcluster.machine import ReadTables


class ConfigTrail(AuditTrail):
    """Audit trail of the configuration's revisions. One revision may change several keys."""

    name = "config"
    machine = NAME

    def last_number(self, host: Host) -> int:
        return host.query(NAME, lambda tables, _: read_revision(tables))

    def newest(self, host: Host, limit: int) -> Iterator[Audited]:
        def changes() -> Iterator[ConfigVersion]:
            # A page counts keys, whereas `limit` counts revisions, each of which may change many keys.
            before = None
            while page := History(host, "").log(limit, before):
                yield from page
                before = page[-1].revision

        for revision, together in islice(groupby(changes(), attrgetter("revision")), limit):
            changed = list(together)
            first = changed[0]
            action = "delete" if all(each.deleted for each in changed) else "set"
            subject = ", ".join(each.key for each in changed[:NAMED_ITEMS])
            if len(changed) > NAMED_ITEMS:
                subject += f" and {len(changed) - NAMED_ITEMS} more"
            yield Audited(first.time, "config", revision, action, subject, first.author, first.node, first.reason)

    def steps_after(self, host: Host, number: int) -> Iterator[TrailStep]:
        revisions = host.query(NAME, lambda tables, _: _read_revisions(tables, number))
        for revision, keys, version in revisions:
            if version is None:
                continue
            if revision > number + 1:
                yield missed("config-missed", number, revision)
            _, _, _, author, reason, node, time, _ = codec.unpack(version)
            changed_by = author_fields(author, reason, node, time)
            fields = {"revision": revision, "keys": keys[:NAMED_ITEMS], "count": len(keys), **changed_by}
            yield TrailStep(revision, "config-changed", fields)
            number = revision
        if revisions and revisions[-1].revision > number:
            yield missed("config-missed", number, revisions[-1].revision + 1)


class _Revision(NamedTuple):
    revision: int
    keys: list[str]
    version: bytes | None
    """One of the versions that it created, which all name its author. None if none of them is kept."""


def _read_revisions(tables: ReadTables, after: int) -> list[_Revision]:
    """Return the next page of the listed revisions, without decoding any value."""
    found = []
    budget = PageBudget()
    for stamp, change in islice(scan_lazily(tables, CHANGES, NUMBER.pack(after + 1)), PAGE_CHANGES):
        keys = [key for key, _, _ in codec.unpack(change)[2]]
        version = next(filter(None, (tables.get(HISTORY, key.encode() + b"\0" + stamp) for key in keys)), None)
        found.append(_Revision(NUMBER.unpack(stamp)[0], keys, version))
        budget.spend(len(version or b""), unpacked=len(change))
        if budget.is_spent:
            break
    return found
