"""`Client.cluster`, and its calls. `cluster_steps` executes them, and only the control socket offers them."""

import os
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final, Literal

from raftcluster.calls.call import SocketCall
from raftcluster.calls.call_table import ApiPart, CallTable
from raftcluster.codec import Value
from raftcluster.internal.arguments import to_names
from raftcluster.internal.records import decoder
from raftcluster.internal.waiting.aio import to_async

if TYPE_CHECKING:
    from raftcluster.membership.joining.join import Joined

Standing = Literal["standalone", "joining", "member", "cut-off", "leaving"]

CALLS: Final = CallTable()
CALLS.add(SocketCall("cluster.state", part=lambda steps: steps, workers=False))
for _step in ("join", "request_certificate", "import_bundle", "leave", "dismantle"):
    CALLS.add(SocketCall(f"cluster.{_step}", part=lambda steps: steps, workers=False, outlasts_node=True))


class ClusterHost(ApiPart):
    """The steps by which this host enters and leaves clusters while its service runs. Available as `client.cluster`.

    The service must have the argument `standalone`, or be `raftcluster serve`. Only root and the node's user may make
    these calls. To remove another host, call `members.remove`.

    A step restarts the node if it has to, and the calls of workers wait meanwhile. After an error, a timeout or a
    crash, it is safe to take the same step again.
    """

    def state(self) -> Literal["standalone", "joining", "member", "cut-off", "leaving"]:
        """Return where this host stands.

        Returns:
            `standalone` if it is its cluster's only member. `joining` until a new member has caught up, and then
            `member`. `cut-off` if it reaches no quorum. `leaving` while it is being removed, or its cluster is ending.
        """
        state: Standing = self._client.call("cluster.state")
        return state

    astate = to_async(state)

    def invite(self, name: str, addresses: Sequence[str] = (), *, reason: str = "", author: str = "") -> str:
        """Open the cluster's port if it is closed, and return the invitation with which the host `name` joins.

        The invitation is a secret for one use within an hour. It has this host's address, and a token. The arguments
        and errors are those of `members.invite`.
        """
        invited = self._client.call(
            "members.invite", name=name, addresses=to_names(addresses), reason=reason, author=author
        )
        host = f"[{invited['host']}]" if ":" in invited["host"] else invited["host"]
        return f"{host}:{invited['port']}/{invited['token']}"

    ainvite = to_async(invite)

    def join(self, invitation: str, *, dry_run: bool = False, reason: str = "") -> "Joined":
        """Move this standalone host into the cluster of an invitation, with its work and its records.

        The cluster's configuration replaces the host's, which remains in a backup. If the join fails, the host goes
        on alone. The call waits while the cluster's tables are copied, so on a slow line, raise the client's `timeout`.

        Args:
            invitation: The result of `invite` on a member.
            dry_run: Change nothing, and only return what the cluster would replace. The invitation stays usable.
            reason: Why the host joins, for the audit trail.

        Returns:
            The result of `raftcluster.join`. Its `replaced` names the host's data that differs from the cluster's.

        Raises:
            Rejected: This host is already in a cluster (code `has-members`), or the invitation is invalid.
            RaftclusterError: As for `raftcluster.join`.
        """
        return _joined(self._client.call("cluster.join", invitation=invitation, dry_run=dry_run, reason=reason))

    ajoin = to_async(join)

    def request_certificate(self, file: str | os.PathLike[str]) -> None:
        """Write this standalone host's request to `file`, for a join by files.

        On a member, pass the file's content to `certs.export`, and save the result with `write_bundle`. Then call
        `import_bundle` here.
        """
        from raftcluster.storage.directory import refusals

        request = self._client.call("cluster.request_certificate")["request"]
        with refusals(Path(file)):
            Path(file).write_bytes(request)

    arequest_certificate = to_async(request_certificate)

    def import_bundle(self, folder: str | os.PathLike[str]) -> "Joined":
        """Import the certificates that a member has issued for this host's request, and join its cluster as by `join`.

        The host trusts whichever cluster has written `folder`, so nobody else may be able to change it on its way.

        Raises:
            StorageRefusal: The folder has no bundle.
            Rejected: The bundle is not for this host's request (code `wrong-bundle`), or this host is already in a
                cluster.
        """
        from raftcluster.membership.joining.join import read_bundle

        return _joined(self._client.call("cluster.import_bundle", bundle=read_bundle(folder).message()))

    aimport_bundle = to_async(import_bundle)

    def leave(self, confirm: str = "", *, reason: str = "", author: str = "") -> None:
        """Make this host standalone, in whichever state it is. It keeps its data.

        A member has itself removed, once the others have its held mail. If its only partner was shut down in order, it
        dismantles the cluster instead, and the partner learns of that when it returns. A host that has not received the
        cluster's data yet goes back to its own.

        A host that is already alone revokes its invitations, and closes its port. While former members may still have
        to learn there that they are out, it closes the port only with `confirm`.

        Args:
            confirm: The name of the cluster. With it, the host leaves even if the cluster cannot agree, as when the
                host is cut off. The others then count it as down until you remove it there.
            reason, author: Why the host leaves, and on whose request, for the audit trail.

        Raises:
            Rejected: Leaving now would make two clusters of one, and `confirm` is not the cluster's name (code
                `not-confirmed`). The message says why.
            StorageFull: There is not enough disk space to become a cluster of one.
        """
        self._client.call("cluster.leave", confirm=confirm, reason=reason, author=author)

    aleave = to_async(leave)

    def dismantle(self, confirm: str, *, reason: str = "", author: str = "") -> None:
        """End the cluster, so that each member goes on alone with the data, and wait until this host does.

        The arguments and errors are those of `destroy` with `keep_data`.

        Raises:
            Incomplete: The cluster has ended, but the members that the message names were not reached, and may have
                copies of held mail and jobs. This host keeps its port open, so that they learn of the end.
        """
        self._client.call("cluster.dismantle", confirm=confirm, reason=reason, author=author)

    adismantle = to_async(dismantle)


def _joined(answer: Value) -> Joined:
    from raftcluster.membership.joining.join import Joined  # Slow: imports cryptography.

    joined: Joined = decoder(Joined)(answer["joined"])
    return joined
