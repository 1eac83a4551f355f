"""Makes a host a cluster of one from another process, in whichever state the host is. For `destroy --keep-data`.

    the host                            what leaves
    has begun to leave                  its node if that runs, and otherwise this process, by `resume`
    runs a service with `cluster`       the service, which first has the cluster remove the host
    runs another node                   that node, unless it is a working member
    is stopped                          this process

`Departure.leave` chooses among these, and `Departure.finish` waits for the result.
"""

import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, Final

from raftcluster.assembly import operations
from raftcluster.assembly.client import CommandLineClient
from raftcluster.errors import InProgress, RaftclusterError, Rejected
from raftcluster.internal.system.directory_owner import as_reader
from raftcluster.internal.system.launcher import Launcher, lock_holder
from raftcluster.lifecycle import destruction, host_teardown, leaving
from raftcluster.lifecycle.running_node import ask_running
from raftcluster.lifecycle.teardown_watch import ABSENT_SECONDS, POLL_SECONDS, TEARDOWN_SECONDS
from raftcluster.membership.teardown import cleanup
from raftcluster.storage.host_state import HostState, read_state

_TWO_CLUSTERS: Final = (
    "this host was not removed, as far as it knows, so the other members may go on as a separate cluster; "
    "if they do, remove this host there"
)


class Departure:
    """The departure of the host in `path` from its cluster.

    `service_state` returns `cluster.state` of its service, or "" if no service offers that call. `load_app` returns
    the application as arguments of `destroy_host`, and is called only if the node is stopped.
    """

    def __init__(
        self,
        path: Path,
        client: CommandLineClient,
        service_state: Callable[[], str],
        load_app: Callable[[], Mapping[str, Any]],
    ) -> None:
        self._path = path
        self._client = client
        self._service_state = service_state
        self._load_app = load_app
        with as_reader():
            marker = cleanup.find_leave_marker(path) if read_state(path) is HostState.LEAVING else None
        self.begun_event = marker.event_id if marker else ""
        """The id of the event with which the host has begun to leave earlier, or "". That needs no confirmation."""
        self.was_stopped = False
        """True once this process has converted the directory, so that the node has to be started."""

    def warning(self) -> str:
        """Return a warning if the host would leave without its cluster's knowledge, or else ""."""
        is_unasked = not self.begun_event and not self._service_state()
        return _TWO_CLUSTERS if is_unasked and leaving.has_other_members(self._path) else ""

    def plan(self) -> list[str]:
        """Return the steps of `leave`. Raises `Rejected` for a working member that cannot have itself removed."""
        steps = destruction.leaving_steps(leaving.read_node(self._path))
        if self.begun_event or not (state := self._service_state()):
            self._ask_node("", dry_run=True)
        elif state != "standalone":
            steps.insert(0, "have the cluster remove this host; if it cannot, go on as a separate cluster")
        return steps

    def leave(self, confirm: str, reason: str, author: str, overrule: Callable[[Rejected, bool], None]) -> str:
        """Begin to leave, and return the id of the event, or "" if the host was never in a cluster.

        If the cluster cannot let the host go, `overrule` is called with that refusal, and with whether the cluster
        still works. The host leaves anyway, unless it raises.
        """
        if self.begun_event:
            return self.begun_event
        if not (state := self._service_state()):
            event_id = self._ask_node(confirm, reason=reason, author=author)
            return event_id or self._convert(confirm, reason, author)
        leave = partial(self._client.cluster.leave, reason=reason, author=author)
        destruction.check_confirmed(leaving.read_node(self._path), confirm)
        try:
            leave()  # Only a refusal shows that the host would leave without its cluster.
        except Rejected as error:
            if error.code != "not-confirmed":
                raise
            overrule(error, state == "member")
            leave(confirm)
        return leaving.last_event(self._path)

    def finish(self, event_id: str) -> None:
        """Wait until the host has left with the event `event_id`, and take over if its node stops meanwhile.

        Raises:
            InProgress: The node stopped before it wrote its marker, or the members have stopped making progress.
        """
        path = self._path
        began = seen = time.monotonic()
        revision = None
        remedy = "run this command again"
        while time.monotonic() - began < TEARDOWN_SECONDS:
            if leaving.last_event(path) == event_id and read_state(path) is not HostState.LEAVING:
                return
            if lock_holder(path):
                seen = time.monotonic()
                # Dividing and converting the data take as long as its size demands.
                earlier = revision
                with suppress(RaftclusterError):
                    revision = ask_running(path, "teardown.progress").get("revision")
                if revision != earlier or read_state(path) is HostState.LEAVING:
                    began = seen
            elif time.monotonic() - seen > ABSENT_SECONDS:
                if read_state(path) is HostState.LEAVING:
                    self._convert("", "", "")
                    return
                remedy = Launcher.find(path).how_to("start")
                break
            time.sleep(POLL_SECONDS)
        raise InProgress("the decision is committed, but this node has not left yet", subject=str(path), remedy=remedy)

    def _ask_node(self, confirm: str, **arguments: Any) -> str:
        call = self._client.host_destruction().destroy_this_host
        return host_teardown.call_if_running(self._path, partial(call, confirm, keep_data=True, **arguments))

    def _convert(self, confirm: str, reason: str, author: str) -> str:
        self.was_stopped = True
        application = self._load_app()
        return operations.destroy_host(
            self._path, confirm=confirm, keep_data=True, reason=reason, author=author, **application
        )
