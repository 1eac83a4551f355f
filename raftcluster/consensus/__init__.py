"""Raft consensus: replicates a log among the members of a cluster, and applies it to state machines on each of them.

`DESIGN.md` explains why an acknowledged write survives. `messages` defines the protocol between the nodes.

Start with `replica`, which is one node without threads, sockets or disks. `runtime` is the thread that drives it,
through the `dispatcher`, which routes messages and steps to the replica and to the parts around it. `pysyncobj_adapter`
wraps the Raft engine, `guard` makes that engine safe, and `leadership` replaces a bad leader. `rollback_detector` keeps
out members whose disks were rolled back, and `table_comparer` finds members whose tables have diverged. `placement`
keeps the leadership near a majority, or on a preferred host. `retention` keeps log entries for members that still need
them, and `flow_control` sends entries no faster than those members accept them. `timeouts` adapts the timing to the
latency between the hosts.

The contract between these modules, their users and the storage:

1. Everything here runs on one thread, the tick thread, unless it is documented otherwise. That thread blocks only to
   poll its links, and on a sole voter to make its own election durable.
2. A caller's command gets an id and is retried until its result is known. It is applied at most once, as long as the
   results from that part of the log are still kept.
3. The leader batches the queued operations into one log entry, up to a size limit. It stamps the entry with cluster
   time, and sends it to its followers before it is durable on the leader's own disk. A busy leader sends it immediately
   only to a majority and to followers with waiting callers. The other followers receive it within
   `limits.NOTICE_SECONDS`, or when its commit is overdue: see `follower_pace`. Observers and far voters have their own
   schedule: see `observer_pace`. A busy leader also waits briefly between entries, so that more operations share the
   next one: see `entry_pace`.
4. Term, vote, entries and truncations reach the disk in order. A vote, a vote request and the acknowledgment of an
   entry are sent only after all preceding records are durable. No other Raft message waits for a disk.
5. An entry is committed when it is durable on a majority. The leader counts itself only once the entry is durable on
   its own disk, even in a single-node cluster.
6. Every node applies each committed entry once, in log order. `StateMachine.apply` must depend only on its tables, the
   command and the stamp. `Rejected`, or any other exception, becomes the command's result, identically on every node.
   Only a local disk or memory error stops the node, and it does so even if the machine catches it.
7. The node that received a call answers its caller after applying the entry itself, so the leader sends it no result.
   That node learns of the commit immediately; in a busy cluster the other followers learn of it with their next append,
   within `limits.NOTICE_SECONDS`. Observers and far voters without callers learn of it later still: see
   `observer_pace`.
8. A checkpoint stores the tables in one transaction with the index, term, entry, voters and stamp that they correspond
   to. The log is compacted only behind a durable checkpoint, and after a restart the tables take precedence over the
   log.
9. Installing a snapshot replaces first the tables on disk, then the state in memory, then the log. Nothing is applied
   in the meantime.
10. A node that cannot rely on its disk, or that hits a bug, closes its links and sends nothing more until it is
    restarted.

Members are trusted to follow the protocol. A malformed or contradictory message closes its link and changes nothing,
but a leader that lies is believed: only the size and the rate of what it sends are bounded.
"""
