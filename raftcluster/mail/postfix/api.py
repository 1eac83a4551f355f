"""The functions behind `raftcluster postfix lines` and `raftcluster postfix check`."""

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
from raftcluster.mail.postfix.use import PostfixUse, ip_version_fault, require_ip_version, to_endpoint

OLDEST_POSTFIX = (3, 0)


def postfix_lines(use: PostfixUse, directory: str | os.PathLike[str] | None = None) -> list[str]:
    """Return the commands that add what this host's Postfix lacks for the features in use. None of them is run.

    Args:
        use: The features, with the node's addresses.
        directory: The directory of main.cf, if it is not Postfix's default.

    Returns:
        Lines for sh: commands and comments. The list is empty if nothing is missing. Reload Postfix after running them.
        A feature that cannot be added safely gets no commands, but a comment that starts with `# For you to do`.

    Raises:
        Refusal: Postfix is missing or too old, its configuration cannot be read, an SMTP server's entry in master.cf is
            malformed, or no missing feature can be added.
    """
    return edits_for(use, directory).lines


def edits_for(use: PostfixUse, directory: str | os.PathLike[str] | None) -> Edits:
    """Return the lines of `postfix_lines`, together with the reasons why any feature got no commands."""
    configuration = read_configuration(directory)
    if configuration is None:
        raise Refusal("this host has no Postfix with a main.cf", subject="postconf", remedy="install Postfix first")
    if configuration.version < OLDEST_POSTFIX:
        version = configuration.value("mail_version")
        raise Refusal(f"Postfix {version} is too old for these lines", subject="postconf", remedy="use 3.0 or later")
    # The commands make `postconf` rewrite entries of master.cf, which could garble an entry that has a mistake.
    for server in paths.servers(configuration):
        mistake = next(syntax.entry_mistakes(server), None)
        if mistake is not None:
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
            require_ip_version(configuration, node, "--quarantine")
            require_ip_version(configuration, to_endpoint(use.release), "--release")
            quarantine_lines.add_lines(edits, configuration, node, to_endpoint(use.release), use.marked_by)
    has_commands = any(not line.startswith("#") for line in edits.lines)
    if edits.refusals and not has_commands:
        raise _joint_refusal(edits.refusals)
    return edits


def _joint_refusal(refusals: list[Refusal]) -> Refusal:
    """Combine several refusals into one error. A reason that several features share is given only once."""
    refusal_by_text = {str(refusal): refusal for refusal in refusals}
    *earlier, last = refusal_by_text.values()
    # A refusal's text includes its remedy. The last one's remedy is omitted here, since it becomes the new error's
    # remedy.
    reasons = [str(refusal) for refusal in earlier]
    reasons.append(last.message)
    return Refusal("; ".join(reasons), subject=last.subject, remedy=last.remedy)


def check_postfix(use: PostfixUse, directory: str | os.PathLike[str] | None = None) -> list[Finding] | None:
    """Find the settings of this host's Postfix that defeat a feature in use.

    This reads only the configuration. The command `postfix check` also connects to the ports of the running Postfix.

    Args:
        use: The features, with the node's addresses.
        directory: The directory of main.cf, if it is not Postfix's default.

    Returns:
        The findings, errors first; or None if this host has no Postfix.

    Raises:
        Refusal: The configuration cannot be read.
    """
    configuration = read_configuration(directory)
    if configuration is None:
        return None
    return findings_in(configuration, use)


def findings_in(configuration: Configuration, use: PostfixUse) -> list[Finding]:
    """Return the findings for an already loaded configuration, deduplicated and with errors first."""
    findings = []
    for mistake in syntax.all_mistakes(configuration):
        if use.policy or use.quarantine:
            findings.append(_finding_about(mistake, use))
    if use.policy is not None:
        findings += greylisting_check.check(configuration, use.policy)
    if use.files is not None:
        for fault in check_tables(configuration, use.files):
            # Convert to plain findings: the subclass has extra fields that callers should not get.
            findings.append(Finding(fault.level, fault.feature, fault.setting, fault.problem, fault.remedy))
    elif use.has_no_files:
        findings += check_without_folder(configuration)
    if use.quarantine is not None:
        node = to_endpoint(use.quarantine)
        for option, endpoint in (("--quarantine", node), ("--release", to_endpoint(use.release))):
            if problem := ip_version_fault(configuration, endpoint):
                remedy = f"Give {option} an address of the other IP version."
                findings.append(Finding("error", "quarantine", "inet_protocols", f"{problem}.", remedy))
        findings += quarantine_check.check(configuration, node, to_endpoint(use.release), use.marked_by)
    elif use.has_no_quarantine:
        findings += quarantine_check.check_without_quarantine(configuration)
    return in_order(findings)


def _finding_about(mistake: syntax.Mistake, use: PostfixUse) -> Finding:
    """Convert a typo to a finding. It is only a warning if Postfix may understand the setting after all."""
    feature = first_feature(use)
    remedy = "Correct it, and reload Postfix."
    if mistake.is_certain:
        problem = f"Postfix cannot accept mail, because {mistake.fault}."
        return Finding("error", feature, mistake.setting, problem, remedy)
    problem = f"Postfix may be unable to accept mail, because {mistake.fault}."
    return Finding("warning", feature, mistake.setting, problem, remedy)


def first_feature(use: PostfixUse) -> Literal["greylisting", "tables", "quarantine"]:
    """Return the name of the feature under which findings that affect all mail are listed."""
    if use.policy:
        return "greylisting"
    if use.quarantine:
        return "quarantine"
    return "tables"


def in_order(findings: list[Finding]) -> list[Finding]:
    """Return the findings without duplicates, errors first."""
    return sorted(dict.fromkeys(findings), key=lambda finding: finding.level != "error")
