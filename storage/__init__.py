"""Durable storage for a node's replicated log and its state machines' tables, in the node's data directory.

Each submission to the log gets a number, its *ticket*. The durability rules are:

* A log record survives a power failure once its ticket is reported. Records become durable in submission order, so a
  crash preserves a prefix of them. Only the last, unfinished write may be torn; it is removed when the log is opened.
* The tables are written in the background, in units. Each unit is one transaction that contains the changes up to some
  log index together with that index, so replaying the log from there restores the rest.
* `StorageFull` means that nothing was written; records and units stay queued in order and are retried. `StorageFailed`
  is fatal for this process, because after a failed fsync Linux reports success for pages that it has dropped.
* Corruption is never repaired silently. The remedy is to rejoin the cluster.

Start with the interfaces in `ports.py`, then read `log.py` and `tables.py`. `overlay.py` is the state machines' view,
and `DESIGN.md` describes the on-disk formats. Nothing here may be used after a fork.
"""

from raftcluster import native

native.use_compiled_modules()
