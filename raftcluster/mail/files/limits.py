"""The limits of shared files that several modules use. Times are in seconds and sizes in bytes."""

from typing import Final

from raftcluster.internal.limits import MIB

FILE_BYTES: Final = 32 * MIB
"""Maximum size of the text of a shared file."""
FILES: Final = 256
"""Maximum number of shared files in a cluster. Each host's own version of a file counts separately."""
FILES_WAIT_SECONDS: Final = 10.0
"""Default time that a change waits for the hosts' results."""
POSTMAP_SECONDS: Final = 60.0
"""Timeout for `postmap`: ten times as long as it needs for the largest table."""
