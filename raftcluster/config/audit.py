"""The audit trail of configuration changes, which is also the source of the `config-changed` events."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import groupby, islice
from operator import attrgetter

from raftcluster.config.history import list_changes
from raftcluster.config.machine import NAME, ConfigVersion, read_changes, read_revision
from raftcluster.events.audit import NAMED_ITEMS, PAGE_CHANGES, Audited, AuditTrail, TrailStep, author_fields, missed
from raftcluster.internal.host import Host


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
            while page := list_changes(host, "", limit, before):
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
        page = host.query(NAME, lambda tables, _: read_changes(tables, "", number, PAGE_CHANGES))
        if page is None:
            yield missed("config-missed", number, self.last_number(host) + 1)
            return
        for revision, together in groupby(page.changes, attrgetter("revision")):
            changed = list(together)
            first = changed[0]
            keys = [each.key for each in changed[:NAMED_ITEMS]]
            author = author_fields(first.author, first.reason, first.node, first.time)
            fields = {"revision": revision, "keys": keys, "count": len(changed), **author}
            yield TrailStep(revision, "config-changed", fields)
        if page.reached != number:
            yield TrailStep(page.reached)
