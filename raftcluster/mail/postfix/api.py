"""The calls behind `raftcluster postfix`."""

from __future__ import annotations

import os
from typing import Literal

from raftcluster.errors import Refusal
from raftcluster.mail.files.usage import check_tables, check_without_folder
from raftcluster.mail.postconf import Configuration, Finding, read_configuration
from raftcluster.mail.postfix import (
    greylisting_check,
    greylisting_lines,
    paths,
    quarantine_check,
    quarantine_lines,
    shared_tables,
    syntax,
)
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
        A feature that cannot be added safely gets no commands, but a comment that begins with `# For you to do`.

    Raises:
        Refusal: Postfix is missing or too old, its configuration cannot be read, or no lacking feature can be added.
    """
    return edits_for(use, directory).lines


def edits_for(use: PostfixUse, directory: str | os.PathLike[str] | None) -> Edits:
    """Return the lines of `postfix_lines`, together with the reasons for which features have got none."""
    configuration = read_configuration(directory)
    if configuration is None:
        raise Refusal("this host has no Postfix with a main.cf", subject="postconf", remedy="install Postfix first")
    if configuration.version < OLDEST_POSTFIX:
        version = configuration.value("mail_version")
        raise Refusal(f"Postfix {version} is too old for these lines", subject="postconf", remedy="use 3.0 or later")
    for mistake in (each for server in paths.servers(configuration) for each in syntax.entry_mistakes(server)):
        raise mistake.to_refusal()
    edits = Edits(configuration, names_directory=directory is not None)
    if use.policy is not None:
        with edits.all_or_none("greylisting"):
            greylisting_lines.add_lines(edits, configuration, use.policy, use.restriction)
    if use.files is not None:
        shared_tables.add_lines(edits, configuration, use.files)
    if use.quarantine is not None:
        node = to_endpoint(use.quarantine)
        with edits.all_or_none("the quarantine"):
            quarantine_lines.add_lines(edits, configuration, node, to_endpoint(use.release), use.marked_by)
    if edits.refusals and all(each.startswith("#") for each in edits.lines):
        *others, last = {str(each): each for each in edits.refusals}.values()
        raise Refusal("; ".join([*map(str, others), last.message]), subject=last.subject, remedy=last.remedy)
    return edits


def check_postfix(use: PostfixUse, directory: str | os.PathLike[str] | None = None) -> list[Finding] | None:
    """Find the settings of this host's Postfix that defeat a feature in use.

    This reads only the configuration. The command `postfix check` also greets the ports of the running Postfix.

    Args:
        use: The features, with the node's addresses.
        directory: The directory of main.cf, if it is not Postfix's default.

    Returns:
        The findings, errors first; or None if this host has no Postfix.

    Raises:
        Refusal: The configuration cannot be read.
    """
    configuration = read_configuration(directory)
    return None if configuration is None else findings_in(configuration, use)


def findings_in(configuration: Configuration, use: PostfixUse) -> list[Finding]:
    """Return the findings about a configuration that has been read, each once and errors first."""
    found = [
        Finding(
            "error" if each.is_certain else "warning",
            first_feature(use),
            each.setting,
            f"Postfix {'cannot' if each.is_certain else 'may not'} take mail, because {each.fault}.",
            "Correct it, and reload Postfix.",
        )
        for each in syntax.all_mistakes(configuration)
        if use.policy or use.quarantine
    ]
    if use.policy is not None:
        found += greylisting_check.check(configuration, use.policy)
    if use.files is not None:
        tables = check_tables(configuration, use.files)
        found += [Finding(each.level, each.feature, each.setting, each.problem, each.remedy) for each in tables]
    elif use.has_no_files:
        found += check_without_folder(configuration)
    if use.quarantine is not None:
        node = to_endpoint(use.quarantine)
        found += quarantine_check.check(configuration, node, to_endpoint(use.release), use.marked_by)
    elif use.has_no_quarantine:
        found += quarantine_check.check_without_quarantine(configuration)
    return in_order(found)


def first_feature(use: PostfixUse) -> Literal["greylisting", "tables", "quarantine"]:
    """Return the feature under which a finding is listed that concerns all mail."""
    return "greylisting" if use.policy else "quarantine" if use.quarantine else "tables"


def in_order(found: list[Finding]) -> list[Finding]:
    """Return the findings, each once and errors first."""
    return sorted(dict.fromkeys(found), key=lambda each: each.level != "error")
