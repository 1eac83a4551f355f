"""The copies of held messages: each host with `serve --quarantine` keeps a file for every record of the cluster.

Begin with `copies`, which fetches messages from other hosts. It learns from `records` which records have come and gone,
and its `backlog` has the messages that this host still lacks. The `sweeper` deletes files without a record, and
`former_mail` sets aside those of a former cluster.

`only_copies` finds the messages that no other host has. The `census` has all hosts read their files. `verification`
judges its counts for `verify`, and `intactness` judges the copies of one message.
"""
