"""Operations on a data directory without a running node: init, join, rejoin, backup, restore, recover, scrub, destroy.

Begin with `bootstrap`, which creates the data directory of a node. `backup` creates a cluster from a file or from a
survivor. `destruction` plans the end of a cluster on a running node, and completes it when the node has stopped.
`program` chooses a node's extensions, and `machine_set` its state machines. `forming` chooses between `init` and `join`
for hosts that all have the same settings. `teardown_watch` waits in another process for the end of a node.

Each operation can be interrupted at any point. It stores its decision first, and is completed by calling it again or by
the next start of the node.

Some operations take `load_mail` as their first parameter. It returns the mail extensions, which this package must not
import. `raftcluster.assembly.operations` hands it in, so programs never see it.
"""
