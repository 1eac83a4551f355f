"""Operations on a data directory: init, join, rejoin, backup, restore, recover, scrub and destroy.

Start with `bootstrap`, which creates a node's data directory. `backup` takes backups from a running node, and
creates a cluster from a backup or from a survivor. `destruction` plans a cluster's destruction on a running node, and
completes it once the node has stopped. `program` selects a node's extensions, and `machine_set` its state machines.
`forming` chooses between `init` and `join` for hosts that all have the same settings. `teardown_watch` waits, in
another process, for a node's teardown.

Every operation can be interrupted at any point. One that changes an existing node persists its decision first. An
interrupted operation is completed by calling it again, or by the node's next start. See `resumption`, and
docs/contributing/life-cycle.md.

Some operations have `load_mail` as their first parameter. It returns the mail extensions, which this package must not
import. `raftcluster.assembly.operations` injects it, so applications never see it.
"""
