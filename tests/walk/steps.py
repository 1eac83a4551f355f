"""How the administrator takes the steps, with the calls of the tutorial's wizard."""

from collections.abc import Callable, Mapping
from functools import cache, partial

from raftcluster import Rejected, write_bundle
from tests.walk.application import CLUSTER
from tests.walk.clusters import Step
from tests.walk.hosts import Host, note


def prepare(step: Step, hosts: Mapping[str, Host], *, may_split: bool = False) -> Callable[[], object]:
    """Return a function that takes the step, and that may be called again after an error.

    With `may_split`, the administrator confirms that a host leaves without the consent of its cluster.
    """
    host = hosts[step.host]
    match step.kind:
        case "join":
            invitation = cache(partial(hosts[step.other].client.cluster.invite, host.name, [host.ip]))
            return lambda: host.client.cluster.join(invitation())
        case "import":
            return partial(_join_by_files, host, hosts[step.other])
        case "remove":
            return partial(host.client.members.remove, step.other)
        case "leave":
            return partial(_leave_anyway, host) if may_split else host.client.cluster.leave
        case "dismantle":
            return partial(host.client.cluster.dismantle, CLUSTER)


def _join_by_files(joiner: Host, member: Host) -> None:
    request, bundle = joiner.path.with_suffix(".request"), joiner.path.with_suffix(".bundle")
    joiner.client.cluster.request_certificate(request)
    write_bundle(bundle, member.client.certs.export(request.read_bytes()))
    joiner.client.cluster.import_bundle(bundle)


def _leave_anyway(host: Host) -> None:
    try:
        host.client.cluster.leave()
    except Rejected as error:
        if error.code != "not-confirmed":
            raise
        note(f"{host} asks: {error.message}")
        host.client.cluster.leave(CLUSTER)
