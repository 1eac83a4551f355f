"""`raftcluster destroy --this-host`: deletes this host's node, and leaves the cluster alone.

The teardown may delete the installed software itself, so nothing is imported inside the functions.
"""

from functools import partial
from pathlib import Path

from raftcluster.cli import output
from raftcluster.cli.common import author, confirmed, control, data_directory, progress
from raftcluster.cli.destroy_plan import host_plan
from raftcluster.lifecycle import host_teardown
from raftcluster.lifecycle.host_teardown import LocalNode
from raftcluster.lifecycle.service_file import service_setting
from raftcluster.lifecycle.teardown_steps import describe
from raftcluster.mail import postconf
from raftcluster.mail.quarantine.local_losses import held_mail_losses
from raftcluster.storage.host_state import HostState, read_state


def destroy_this_host(confirm: str | None, *, keep_software: bool, dry_run: bool, reason: str) -> None:
    """Show the plan, ask for confirmation, and delete the node. The arguments are the command's options."""
    path = data_directory()
    node = host_teardown.describe(path)
    if node is None:
        nothing: dict[str, object] = {"changed": False, "event_id": None, "node": None, "cluster": None}
        nothing |= {"losses": [], "notes": []}
        output.result({**nothing, "steps": []} if dry_run else nothing, f"nothing to do: {path} holds no node")
        return
    call = control().host_destruction().destroy_this_host
    has_begun = node.state is HostState.DESTROYING
    if not has_begun and (dry_run or confirm is None):  # Refuse a working member before the prompt.
        host_teardown.call_if_running(path, partial(call, "", dry_run=True))
    losses = _losses(path, node)
    notes = _notes(path, node)
    report = {"node": node.name, "cluster": node.cluster, "losses": losses, "notes": notes}
    if dry_run or (confirm is None and not has_begun):
        steps = host_teardown.plan(path, keep_software=keep_software)
        lines = [
            host_plan(node.name, steps, in_full=dry_run),
            *(f"this would delete {loss}" for loss in losses),
            *(["to go on alone with the data instead, add --keep-data"] if losses and not has_begun else []),
            *notes,
        ]
        plan = "\n".join(lines)
        if dry_run:
            output.result({"changed": False, "event_id": None, **report, "steps": list(map(describe, steps))}, plan)
            return
        progress(plan)
        confirm = confirmed(confirm)

    name = confirm or ""
    user = author()
    ask_node = partial(call, name, keep_software=keep_software, reason=reason, author=user)
    event_id = host_teardown.tear_down(path, name, ask_node, keep_software=keep_software, reason=reason, author=user)
    lines = [f"the node {node.name} is deleted from this host", *(f"deleted {loss}" for loss in losses)]
    if event_id:
        lines.append(host_teardown.archive_note(path))
    if read_state(path) is HostState.DESTROYING:  # The marker stays until root has removed the software.
        lines.append("the program is still installed: run its script `uninstall` as root")
    output.result({"changed": True, "event_id": event_id or None, **report}, "\n".join([*lines, *notes]))


def _losses(path: Path, node: LocalNode) -> list[str]:
    """Return a description of each kind of data that would be deleted and may exist nowhere else.

    The wording is conditional, because a host without a quorum cannot know what the other members have.
    """
    losses = []
    if node.has_tables:
        loss = "this host's copy of the data of " + (f"cluster {node.cluster}" if node.cluster else "its cluster")
        if node.state is not HostState.REMOVED:
            loss += "; whatever no other member has is lost, which is everything if this is the last member"
        losses.append(loss)
    for backup in node.backups:
        losses.append(f"the backup {backup}, which is the only copy of all that this host had before it joined")
    return [*losses, *held_mail_losses(path)]


def _notes(path: Path, node: LocalNode) -> list[str]:
    """Return what the operator still has to do."""
    if not node.has_identity:
        return ["the node's id is unknown, so its nftables table stays, if it had one: see nft list tables"]
    notes = []
    if node.state is not HostState.REMOVED:
        notes.append(f"if the cluster still lists this host, run on a member: raftcluster members remove {node.name}")
    if service_setting(path, "peers"):
        notes.append("for you to do: remove RAFTCLUSTER_PEERS from the service's settings, or this host joins again")
    if node.has_mail and postconf.find("postconf"):
        notes.append("for you to do: take raftcluster out of Postfix's configuration; the shared tables stay in place")
    return notes
