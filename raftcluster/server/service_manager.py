"""Notifies systemd (sd_notify), so that it starts dependent units once this node's sockets are listening.

A host that is waiting for its cluster to form reports readiness earlier; see `CoreService.form`.
"""

import os

from raftcluster.internal.reporting.loggers import get_queued_logger
from raftcluster.transport import sockets

log = get_queued_logger("raftcluster.service")


class ServiceManager:
    """The service manager at $NOTIFY_SOCKET, if there is one. Thread-safe."""

    def __init__(self, *, is_enabled: bool = True) -> None:
        """Take over $NOTIFY_SOCKET. Unless `is_enabled`, leave it to the application, and send nothing."""
        # Remove the variable, so that child processes cannot send notifications on the node's behalf.
        self._address = os.environ.pop("NOTIFY_SOCKET", "") if is_enabled else ""

    def notify(self, state: str) -> None:
        """Send a state such as READY=1. A failure is logged."""
        if not self._address:
            return
        path = "\0" + self._address[1:] if self._address.startswith("@") else self._address
        try:
            sockets.send_datagram(path, state.encode())
        except OSError as error:
            log.warning("%s did not reach the service manager at %s: %s", state, self._address, error)
