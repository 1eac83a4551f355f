"""Taking backups, and creating a new cluster from a backup or from the survivor of a lost quorum.

node.backup("/srv/backup/monday")                    back up a running cluster
raftcluster.backup.verify("/srv/backup/monday")      verify a backup, and summarize it
raftcluster.restore(path, "/srv/backup/monday", ...) create a cluster from it
raftcluster.backup.preview(path)                     show what a survivor's directory holds
raftcluster.backup.recover(path, confirm="mail")     create a cluster from that
"""

from raftcluster.assembly.operations import preview, recover
from raftcluster.lifecycle.backup.file import FileCounts, Summary, save, verify
from raftcluster.lifecycle.backup.recovery import Preview, Recovered, Survivor
from raftcluster.lifecycle.backup.restore import Restored

__all__ = [
    "FileCounts",
    "Preview",
    "Recovered",
    "Restored",
    "Summary",
    "Survivor",
    "preview",
    "recover",
    "save",
    "verify",
]
