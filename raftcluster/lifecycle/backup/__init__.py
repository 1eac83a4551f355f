"""Backups, and new clusters from a backup or from the survivor of a lost quorum.

`file` has the format of a backup, `online` takes one from a running node, `recorded_files` adds the extensions' files
to it, and `schedule` repeats that. `restore` and `recovery` each make a new cluster of one node, with the help of
`offline`. Programs use `raftcluster.backup`.
"""
