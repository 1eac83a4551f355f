"""Replicates a log among the members of a cluster, and applies it to state machines on each of them.

`DESIGN.md` explains why an acknowledged write survives.

Begin with `replica`, which is one node without threads, sockets or disks. `runtime` is the thread that drives it,
through the `dispatcher`, which routes messages and steps to the replica and to the parts around it.
`pysyncobj_adapter` wraps the Raft engine, `guard` makes that engine safe, and `leadership` replaces a bad leader.
`rollback_detector` keeps out members whose disks were rolled back, and `table_comparer` finds members whose tables
differ. `placement` keeps the leadership near a majority, or at a preferred host. `retention` keeps the log for
members that lack it, and `flow_control` sends it no faster than they take it. `timeouts` fits the timing to the
distance between the hosts.

This is the contract between these modules, their users and the storage:

1. One thread, the tick thread, calls everything here that does not name another one. It waits for nothing but its
   links.
2. A caller's command gets an id and is sent again until its result is known. It is applied at most once, as long as the
   results of its time are kept.
3. The leader makes one log entry of all operations that wait, stamps it with cluster time, and sends it to its
   followers before it is durable on its own disk. A busy leader sends it at once only to a majority and to followers
   with callers, and to the others within `limits.NOTICE_SECONDS`, or when its commit is overdue: see `follower_pace`.
   It also waits a moment between two entries, so that more operations share the next: see `entry_pace`.
4. Term, vote, entries and truncations reach the disk in order. A vote, a request for votes and the acknowledgement of
   an entry are sent only when all records before them are durable. Nothing else waits for a disk.
5. An entry is committed when it is durable on a majority. The leader counts itself only when its own disk has the
   entry, and so does a cluster of one.
6. Every node applies each committed entry once and in order. `StateMachine.apply` must depend on its tables, the
   command and the stamp alone. `Rejected`, or any other exception, is the command's result on every node alike; only an
   error of this host's disk or memory stops the node, even if the machine catches it.
7. The node that was asked answers its caller after it has applied the entry itself. Results are not sent. That node
   learns of the commit at once; in a busy cluster the other followers learn of it with their next append, within
   `limits.NOTICE_SECONDS`. Observers and far voters without callers learn of it later still: see `observer_pace`.
8. A checkpoint stores the tables with the index, term, entry, voters and stamp that they belong to, in one transaction.
   The log is cut only behind a durable checkpoint, and after a restart the tables win over the log.
9. A snapshot replaces first the tables on disk, then memory, then the log. Meanwhile nothing is applied.
10. A node that cannot rely on its disk, or meets a defect, closes its links and sends nothing more until it is
    restarted.

Members are trusted to follow the protocol. A malformed or contradictory message closes its link and changes nothing,
but a leader that lies is believed: only the size and the rate of what it sends are bounded.
"""
