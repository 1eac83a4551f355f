"""The calls behind `raftcluster postfix`."""

from __future__ import annotations

import os

from raftcluster.errors import Refusal
from raftcluster.mail.postconf import read_configuration
from raftcluster.mail.postfix import greylisting, quarantine_lines, shared_tables
from raftcluster.mail.postfix.edits import Edits
from raftcluster.mail.postfix.use import PostfixUse, to_endpoint

OLDEST_POSTFIX = (3, 0)


def postfix_lines(use: PostfixUse, directory: str | os.PathLike[str] | None = None) -> list[str]:
    """Return the commands that give this host's Postfix what it lacks for the features in use. None of them is run.

    Args:
        use: The features, with the node's addresses.
        directory: The directory of main.cf, if it is not Postfix's default.

    Returns:
        Lines for sh: commands and comments. There are none if nothing is lacking. Postfix needs a reload after them.

    Raises:
        Refusal: Postfix is missing or too old, its configuration cannot be read, or it has no place for a line.
    """
    configuration = read_configuration(directory)
    if configuration is None:
        raise Refusal("this host has no Postfix with a main.cf", subject="postconf", remedy="install Postfix first")
    if configuration.version < OLDEST_POSTFIX:
        version = configuration.value("mail_version")
        raise Refusal(f"Postfix {version} is too old for these lines", subject="postconf", remedy="use 3.0 or later")
    edits = Edits(configuration, names_directory=directory is not None)
    if use.policy is not None:
        greylisting.add_lines(edits, configuration, use.policy, use.restriction)
    if use.files is not None:
        shared_tables.add_lines(edits, configuration, use.files)
    if use.quarantine is not None:
        node = to_endpoint(use.quarantine)
        quarantine_lines.add_lines(edits, configuration, node, to_endpoint(use.release), use.marked_by)
    return edits.lines
