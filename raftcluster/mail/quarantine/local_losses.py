"""Describes the held mail that is deleted along with a data directory, from its files alone."""

from pathlib import Path

from raftcluster.internal.system.directory_owner import as_reader
from raftcluster.mail.quarantine.folders import FOLDER, FORMER_FOLDER
from raftcluster.mail.quarantine.store import count_messages


@as_reader()
def held_mail_losses(directory: Path) -> list[str]:
    """Return a phrase for each kind of held mail in the data directory. Raises storage errors.

    A host that is stopped, removed or cut off cannot ask which of the messages the other members have.
    """
    losses = []
    if held := count_messages(directory / FOLDER):
        losses.append(f"the held messages on this host ({held}); those of which it has the only copy are lost")
    if former := count_messages(directory / FORMER_FOLDER):
        losses.append(f"the held messages of a former cluster ({former}), of which this host may have the only copy")
    return losses
