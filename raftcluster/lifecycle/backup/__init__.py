"""Backups, and creation of a new cluster from a backup or from the survivor of a lost quorum.

`file` defines the backup format, `online` takes a backup from a running node, `recorded_files` adds the extensions'
files to it, and `schedule` takes backups periodically. `restore` and `recovery` each create a new single-node cluster,
using `offline`. Applications use `raftcluster.backup`.
"""
