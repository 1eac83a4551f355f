"""Replication of held messages: each host with `serve --quarantine` keeps a file for every record in the cluster.

Start with `copies`, which fetches messages from other hosts. It learns from `records` which records were added and
removed, and its `backlog` tracks the messages that this host still lacks. The `sweeper` deletes files without a record,
and `former_mail` sets aside those of a former cluster.

`only_copies` finds the messages that no other host has. The `census` asks all hosts to check their files.
`verification` evaluates the census for `verify`, and `intactness` evaluates the copies of a single message.
"""
