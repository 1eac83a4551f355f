"""Exposes changes to members and certificates to the audit log and as events. `state.audit_trail` stores them."""

from collections.abc import Iterator

from raftcluster.events.audit import PAGE_CHANGES, Audited, AuditTrail, TrailStep, author_fields, missed
from raftcluster.internal.host import Host
from raftcluster.membership.state.audit_trail import read_changes, read_count, read_newest


class ClusterTrail(AuditTrail):
    """The trail of changes to members, invitations and certificates, starting with the cluster's creation."""

    name = "cluster"
    machine = "cluster"

    def last_number(self, host: Host) -> int:
        return host.query(self.machine, lambda tables, _: read_count(tables))

    def newest(self, host: Host, limit: int) -> Iterator[Audited]:
        for change in host.query(self.machine, lambda tables, _: read_newest(tables, limit)):
            yield Audited(
                change.time,
                "cluster",
                change.number,
                change.action,
                change.subject,
                change.author,
                change.origin,
                change.reason,
            )

    def steps_after(self, host: Host, number: int) -> Iterator[TrailStep]:
        changes = host.query(self.machine, lambda tables, _: read_changes(tables, number, PAGE_CHANGES))
        if changes and changes[0].number > number + 1:
            yield missed("cluster-missed", number, changes[0].number)
        for change in changes:
            author = author_fields(change.author, change.reason, change.origin, change.time)
            fields = {"number": change.number, "action": change.action, "subject": change.subject, **author}
            yield TrailStep(change.number, "cluster-changed", fields)
