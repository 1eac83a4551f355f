"""Rejoining: a member whose data must no longer be used joins again, under the same name but with a new id.

    1 join      The node joins with `rejoin-CLUSTER/new` as its data directory. Unless it was given a token, it
                creates its own and signs the request with its member key. A running member then removes the old
                member and accepts that token (see `membership.joining.admission`).
    2 decide    `rejoin.json` is written. While it exists, no node starts in the directory.
    3 exchange  The old data moves to `former/OLD-ID`, the new data takes its place, and `rejoin.json` is removed.

Steps 2 and 3 are in `exchange`.

The new member starts from a snapshot that is newer than its admission, even if the leader still has its whole log. It
therefore never re-runs the command that may have made it diverge (see `node.replication`).

The old data is untouched until the cluster has admitted the new member, so `recover` remains possible if admission
fails. Everything happens inside the data directory, which may be a mount point. Each step can be retried after a crash.

Applications never pass the `load_mail` parameter, because `raftcluster.assembly.operations` injects it.
"""

import os
import shutil
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

from raftcluster.errors import (
    OutcomeUnknown,
    RaftclusterError,
    Refusal,
    Rejected,
    StorageFailed,
    StorageFull,
    Unavailable,
)
from raftcluster.internal.arguments import plain_name, to_address
from raftcluster.internal.error_classes import OTHER_CASES, REFUSALS, error_for, try_again
from raftcluster.internal.reporting.steps import Step
from raftcluster.internal.system.directory_owner import as_owner
from raftcluster.internal.system.file_status import exists
from raftcluster.lifecycle import exchange
from raftcluster.lifecycle.app import expands_app
from raftcluster.lifecycle.backup.offline import StoppedNode
from raftcluster.lifecycle.bootstrap import make_offer, wants_firewall
from raftcluster.lifecycle.examination import Part, examine
from raftcluster.lifecycle.machine_set import MachineSet
from raftcluster.lifecycle.program import Application, GivenExtensions, LoadMail
from raftcluster.lifecycle.progress_log import log_progress
from raftcluster.lifecycle.stopped_host import step_instead_of_start
from raftcluster.machine import StateMachine
from raftcluster.membership.joining.join import FormerMember, join
from raftcluster.membership.joining.node_record import JOINED_WITH, NO_TABLE_YET, REJOINED, has_mail
from raftcluster.membership.reporting.advice import MemberStanding
from raftcluster.membership.reporting.confirmation import confirm_join, invitation_remedy, is_confirmed_member
from raftcluster.membership.reporting.stored_situation import stored_step
from raftcluster.membership.state.records import rejected
from raftcluster.membership.trust.keystore import UNNUMBERED, Keystore
from raftcluster.migration import Migration
from raftcluster.storage.directory import (
    DataDirectory,
    has_run,
    read_file,
    read_object,
)
from raftcluster.storage.former_records import FORMER, save_records
from raftcluster.storage.host_state import REJOIN, HostState, check_finished, read_state
from raftcluster.transport.certificates import Token
from raftcluster.transport.ports import Address
from raftcluster.transport.refusals import Refused

_FORMER_ID: Final = "former_id"
"""Field of node.json with the id of the member that `rejoin` replaced."""
_REPETITION_SECONDS: Final = 600.0
"""How long another rejoin without a token counts as a repetition of the last one.

An older directory may come from a VM snapshot of a member that has run since, so its member is replaced again.
"""

_START_MEMBERS: Final = f"start a majority of the other members; {OTHER_CASES}"
_REPLACE: Final = "on a running member: raftcluster members replace {0} {0}; then here: `raftcluster rejoin --invited`"
_TOO_FEW_MEMBERS: Final = ("no-quorum", "endorsement-needed")
"""Refusal codes meaning that too few members are running."""
_REMEDIES: Final = {
    **dict.fromkeys(("pin", "slept-too-long", "fingerprint", "chain-forked"), _REPLACE),
    **dict.fromkeys(("removed", "no-member", "token-expired", "token-revoked"), invitation_remedy("{0}")),
    "no-quorum": _START_MEMBERS,
    "token-name": "if {0} was renamed, give its current name with --node",
}
"""The remedy for a rejoining node, by refusal code. {0} is the node's name."""


@dataclass(frozen=True, slots=True)
class Rejoined:
    """The result of `rejoin`, which describes the new member."""

    cluster: str
    node: str
    node_id: str
    former_id: str
    former_data: str
    """The folder with the old data."""


@as_owner()
@expands_app
def rejoin(
    load_mail: LoadMail,
    path: str | os.PathLike[str],
    *,
    address: Address | str | None = None,
    token: str | Token | None = None,
    node: str | None = None,
    app: str | None = None,
    product: str | None = None,
    machines: Sequence[StateMachine | Migration] = (),
    extensions: GivenExtensions = (),
    features: Sequence[str] = (),
    reason: str = "",
    progress: Callable[[str], None] = log_progress,
) -> Rejoined:
    """Replace the stopped member in `path` with a new member. Use this when the member's data must no longer be used.

    The new member has a different id, but keeps the name, the addresses, the node-local values, the event log and the
    extensions' folders, such as the mail log. The old replicated data is set aside. The next `Node.open` fetches a
    snapshot of the leader's tables, so no earlier command is applied again. If the call is interrupted, call it again
    to finish the rejoin.

    Args:
        path: The data directory of the stopped node.
        address: The address of the member to ask. By default, all members that this node knows are tried.
        token: A token from `node.members.replace` or `node.members.invite`. Needed only if the members no longer accept
            this node's key.
        node: The member's name. Needed only if the member was renamed and its data directory still has the old name.
        app: The application as "MODULE:NAME", as for `Node.open`.
        product: The application that runs the node. Defaults to the one recorded in the data directory.
        machines, extensions, features, reason, progress: As for `join`.

    Returns:
        A `Rejoined` record. Its `cluster` and `node` are the names of the cluster and the member, `node_id` and
        `former_id` are the member's new and old ids, and `former_data` is the folder that holds the old data.

    Raises:
        Rejected: The member was removed (code `removed`), or its key is outdated (`pin`). The reasons listed for `join`
            also apply.
        TryAgain: The cluster has no quorum (code `no-quorum`).
        Unavailable: No member answered.
        OutcomeUnknown: The request was sent, but its answer was lost. Repeat the call to finish.
        StorageRefusal: The node is running, or a folder that must be set aside is a mount point or a symlink.
        MissingPrivilege: The node has a firewall table, but this user may not use nft.
    """
    application = Application(load_mail, machines, extensions, features)
    offer = make_offer(application)
    address = to_address(address, "address") if address else None
    invitation = None if token is None else Token.parse(str(token))
    with DataDirectory.open(path) as directory:
        if read_state(directory.path) is not HostState.REJOINING:
            check_finished(directory.path)
        decision = read_object(directory.path / REJOIN)
        old = exchange.old_node(directory, decision)
        chosen, everything = application.load(has_mail(old))
        staying = {folder for extension in chosen for folder in extension.folders}
        if decision is None and invitation is not None and _has_just_rejoined(directory, old, invitation):
            confirm_join(directory, address, progress)
            progress(f"{old['name']} has already rejoined with this token")
            return _result(directory, old[_FORMER_ID])
        is_unchanged = plain_name(node or old["name"]) == old["name"] and product in (None, old["product"])
        if decision is None and invitation is None and is_unchanged and _is_repetition(directory, old, address):
            progress(f"{old['name']} has already rejoined, and has not run since")
            return _result(directory, old[_FORMER_ID])
        is_resumed = decision is not None or exists(exchange.staging_folder(directory, old) / "new" / "node.json")
        if decision is None:
            exchange.check_exchangeable(directory, old, staying)
            ask = partial(
                join,
                name=plain_name(node or old["name"]),
                arbiter=bool(old.get("arbiter")),
                listen=tuple(old["listen"]),
                advertise=tuple(old["advertise"]),
                product=product or old["product"],
                offer=offer,
                realm=old["realm"],
                firewall=old["before"] if old.get("firewall") else NO_TABLE_YET if wants_firewall(old) else None,
                reason=reason,
                progress=progress,
            )
            exchange.remove_firewall(old)
            try:
                new = _join(directory, old, address, invitation, ask)
            except RaftclusterError as failure:
                if invitation is None:
                    _advise_on_damage(failure, directory, old)
                raise
            if new.read_node()["cluster_id"] != old["cluster_id"]:
                progress(
                    f"warning: {old['name']} is moving to another cluster; data only in its former one is set aside"
                )
                if tables := [kind.table for extension in chosen for kind in extension.recorded_files]:
                    _save_records(directory, old, everything, tables, progress)
            exchange.decide(directory, old)
        exchange.finish(directory, staying)
        if is_resumed:  # The new member may have been removed since the interrupted call.
            confirm_join(directory, address, progress)
        return _result(directory, old["node_id"])


def _join(
    directory: DataDirectory,
    old: Mapping[str, Any],
    address: Address | None,
    invitation: Token | None,
    ask: Callable[..., object],
) -> DataDirectory:
    """Join the cluster with the staging folder as the data directory (step 1), and return that directory.

    If a first attempt without an invitation fails and no member can have acted on it, the folder is removed again.
    """
    keystore = Keystore(directory, old["cluster_id"], old["node_id"])
    stage = exchange.staging_folder(directory, old)
    begun = Token.parse(read_file(stage / "token").decode("ascii", "replace")) if exists(stage / "token") else None
    token = invitation or begun or Token.new(_oldest_trusted_root(keystore))
    addresses = [address] if address else [peer.address for peer in keystore.trust().peers.values()]
    former = None if invitation else FormerMember(old["node_id"], list(keystore.keys().values()))
    if token != begun:
        shutil.rmtree(stage, ignore_errors=True)
        directory.write(f"{stage.name}/token", str(token).encode())
    errors: list[RaftclusterError] = []
    while not exists(stage / "new" / "node.json"):
        if not addresses:
            is_untouched = not begun and former is not None and not former.open_requests
            if is_untouched:
                shutil.rmtree(stage)
            failure = _failure(errors, old["name"])
            if invitation is None or failure.code in _TOO_FEW_MEMBERS:
                _advise(failure, stored_step(directory, old, MemberStanding.DAMAGED, ask=True), old["name"])
            raise failure
        try:
            ask(stage / "new", addresses.pop(0), token, former=former)
        except (Rejected, Refusal, Unavailable, OutcomeUnknown) as error:
            errors.append(error)
    new = DataDirectory.look(stage / "new")
    new.update_node(**{REJOINED: True, _FORMER_ID: old["node_id"]})
    # Clean up what an interrupted `join` leaves behind.
    Keystore(new, "", "").forget([UNNUMBERED])
    (stage / "new" / "join.json").unlink(missing_ok=True)
    return new


def _oldest_trusted_root(keystore: Keystore) -> bytes:
    """Return the root for the node's own token. The member that is asked must present that root or a successor.

    A node presents a pending generation before some members do, for example right after it has joined. It then also
    trusts the previous root, which is used only if the stored chain confirms that its file is intact.
    """
    trust = keystore.trust()
    oldest = min((number for number in keystore.on_disk() if number in trust.trusted), default=trust.presented)
    with suppress(StorageFailed):
        (root,) = keystore.roots([oldest])
        if root and any(link.root == root for link in keystore.chain()):
            return root
    return keystore.roots([trust.presented])[0]


def _save_records(
    directory: DataDirectory,
    old: Mapping[str, Any],
    machines: MachineSet,
    tables: Sequence[str],
    progress: Callable[[str], None],
) -> None:
    """Save the former cluster's records of this host's files. Unreadable data does not prevent a rejoin."""
    try:
        with StoppedNode(directory, machines, [old["founder"]]) as state:
            for table in tables:
                save_records(directory, old["node_id"], table, state.rows(table))
    except StorageFull:
        raise
    except RaftclusterError as error:
        progress(f"warning: the former cluster's records of this host's files are not saved: {error.message}")


def _advise(failure: RaftclusterError, step: Step, name: str) -> None:
    """Replace the remedy of `failure` with `step`, the advice derived from this node's data, where that helps more.

    That is the case if a member was recovered as a new cluster, or if too few members are running and `step` is for a
    host other than `name`.
    """
    is_superseded = step.code == MemberStanding.RECOVERED.code
    if is_superseded or (failure.code in _TOO_FEW_MEMBERS and step.host != name):
        failure.remedy = step.to_remedy()
    if is_superseded:
        failure.message = step.cause


def _advise_on_damage(failure: RaftclusterError, directory: DataDirectory, old: Mapping[str, Any]) -> None:
    """If the directory has damage that a rejoin cannot fix, give `failure` the remedy that `status` would show."""
    with suppress(RaftclusterError):
        examination = examine(directory)
        step = step_instead_of_start(directory, old, examination) if examination.faults else None
        lacks_credentials = examination.faults.keys() & {Part.TRUST, Part.CERTIFICATES}
        if step is not None and (lacks_credentials or step.code == "data-lost"):
            failure.remedy = f"{step.cause}; {step.to_remedy()}"


def _failure(errors: Sequence[RaftclusterError], name: str) -> RaftclusterError:
    """Return the error to report for a failed rejoin.

    If any member refused, use the most informative refusal. `no-quorum` ranks last, since it may
    apply only to the member that answered. If no member refused, combine all the errors into one.
    """
    refusals = [each for each in errors if isinstance(each, REFUSALS)]
    if not refusals:
        why = "; ".join(each.message for each in errors) or "it knows no other member"
        remedy = "run it again when a majority of the other members is running and can be reached"
        remedy += '; for other cases, see "If rejoin is refused" in docs/cluster/repair.md'
        kind = OutcomeUnknown if any(isinstance(each, OutcomeUnknown) for each in errors) else Unavailable
        return kind(f"{name} has not rejoined: {why}", subject=name, remedy=remedy)
    error = min(refusals, key=lambda each: each.code == "no-quorum")
    if error.code in _REMEDIES:
        return error_for(error.code, error.message, name, _REMEDIES[error.code].format(name), machine="cluster")
    reason = error.reason if isinstance(error, Refused) else error.code
    if reason == "expired":  # A quorum would have renewed them.
        return try_again("no-quorum", "the members' certificates have expired", subject=name, remedy=_START_MEMBERS)
    if reason in ("schema", "incompatible"):
        remedy = f"{error.remedy}; an embedding program passes its machines and features to raftcluster.rejoin"
        return rejected(error.code, error.message, subject=name, remedy=remedy.lstrip("; "))
    return error


def _result(directory: DataDirectory, former_id: str) -> Rejoined:
    new = directory.read_node()
    return Rejoined(new["cluster"], new["name"], new["node_id"], former_id, str(directory.path / FORMER / former_id))


def _has_just_rejoined(directory: DataDirectory, node: Mapping[str, Any], invitation: Token) -> bool:
    """Return True if `node` was created by a rejoin with `invitation`, and has not run since."""
    return _is_unused(directory, node) and invitation.id in node.get(JOINED_WITH, ())


def _is_repetition(directory: DataDirectory, node: Mapping[str, Any], address: Address | None) -> bool:
    """Return True if a recent rejoin has created `node`, which has not run since and is still a member."""
    if (
        not _is_unused(directory, node)
        or has_run(directory)
        or exists(exchange.staging_folder(directory, node) / "new")
    ):
        return False
    age = time.time() - (directory.path / "node.json").stat().st_mtime
    return 0 <= age < _REPETITION_SECONDS and is_confirmed_member(directory, node, address)


def _is_unused(directory: DataDirectory, node: Mapping[str, Any]) -> bool:
    """Return True if `node` was created by a rejoin, and has no data yet."""
    has_data = exists(directory.path / "machines.json") or any(directory.path.glob("tables/*"))
    return _FORMER_ID in node and not has_data
