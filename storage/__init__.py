"""Stores a node's replicated log and the tables of its state machines durably, in the node's data directory.

Each submission to the log gets a number, its *ticket*. These are the rules of durability:

* A log record survives a power failure once its ticket is reported. Records become durable in the order of submission,
  so a crash keeps a prefix of them. Only the last, unfinished write may be torn; it is removed when the log is opened.
* The tables are written behind the log, in units. Each unit is one transaction: it has the changes up to one log index
  together with that index, so replaying the log from there restores the rest.
* After `StorageFull` nothing was written, and everything stays queued in order and is retried. `StorageFailed` is final
  for this process, because after a failed fsync Linux reports success for pages that it has dropped.
* Damage is never repaired silently. The remedy is to join the cluster again.

Begin with the interfaces in `ports.py`, then read `log.py` and `tables.py`. `overlay.py` is the state machines' view,
and `DESIGN.md` has the formats on disk. Nothing here may be used after a fork.
"""
