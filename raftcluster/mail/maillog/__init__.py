"""The mail log, `node.maillog`: an entry for every decision about mail, in files on the node that made it.

Start with `api`. An entry passes through `writer`, `files` and, if it is exported, `exporter`. `cluster_logs` reads the
logs of all members as one.

1. The existing fields of an entry and the format of the files never change: filters and readers depend on them.
2. An entry contains nothing of a message beyond its envelope, subject and id.
3. Once an entry has left the node, its number is never used for another one.
"""
