"""Refused connections: the reasons, the error class, and their counts."""

import logging
import threading
import time
from collections import Counter
from collections.abc import Callable
from typing import Final

from raftcluster.codec import Value
from raftcluster.errors import LinkRefused, OtherCluster
from raftcluster.internal import limits
from raftcluster.internal.reporting.loggers import get_queued_logger
from raftcluster.internal.throttling.quiet_log import QuietLog

LOGGER: Final = get_queued_logger("raftcluster.transport")

REASONS: Final = {
    "not-tls": "the received bytes are not TLS",
    "tls-version": "a TLS version other than 1.3",
    "tls": "any other error in the TLS handshake",
    "untrusted": "the certificate's issuer is not a trusted root of this cluster",
    "expired": "the certificate has expired",
    "not-yet-valid": "the certificate is not valid yet, by this node's clock",
    "certificate": "not a node certificate: wrong names, purpose or issuer",
    "certificate-required": "a peer without a certificate can only join",
    "cluster": "another cluster",
    "not-a-member": "removed, or not yet added",
    "pin": "the certificate's key is not pinned for this member",
    "other-node": "another member answers at this address",
    "direction": "the member with the smaller id dialed without requesting a reverse link",
    "clone": "another process with this member's identity is linked and responding",
    "protocol": "no common protocol version, or a release older than 3.0",
    "product": "another product",
    "schema": "different state machines or schema versions",
    "kind": "this kind of connection is not served here",
    "hello": "the first frame is not a valid hello",
    "frame": "a malformed frame",
    "nonsense": "a member's message that the consensus engine rejects",
    "timeout": "the handshake took too long, or was aborted in favor of newer ones",
    "busy": "too many connections of this kind",
    "rate": "too many connections without a certificate from this address",
}
"""Maps each reason to its meaning, for documentation and logs. The reasons are part of the wire protocol."""


class Refused(LinkRefused):
    """This node or its peer refused a connection, for one of the `REASONS`."""

    def __init__(
        self, reason: str, message: str, *, subject: str = "", remedy: str = "", by_peer: bool = False
    ) -> None:
        super().__init__(message, subject=subject, remedy=remedy)
        self.answer = message
        """With `by_peer`, what the peer has said or done."""
        if reason == "cluster":
            self.code = OtherCluster.code
            self.exit_code = OtherCluster.exit_code
        self.reason = reason
        self.by_peer = by_peer

    @classmethod
    def from_peer(cls, reason: str, answer: str, remedy: str) -> Refused:
        """Return the error for a peer that has refused with the words `answer`."""
        refused = cls(reason, f"the peer refuses: {answer}", remedy=remedy, by_peer=True)
        refused.answer = answer
        return refused

    def frame(self) -> Value:
        """Return the frame that reports this refusal to the peer."""
        return {"refused": self.reason, "text": self.message, "remedy": self.remedy}


class HungUp(Refused):
    """The peer closed the connection during the handshake without giving a reason.

    A peer does this when it stops or replaces the attempt, so it is not worth a warning.
    """

    def __init__(self) -> None:
        super().__init__("tls", "the peer closed the connection during the handshake", by_peer=True)


class RefusalCounter:
    """Counts refusals, and logs those that a `QuietLog` admits. Thread-safe."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self.counts: Counter[str] = Counter()
        """Number of refusals for each reason since startup, including those that were not logged."""
        self._lock = threading.Lock()
        self._log = QuietLog(LOGGER, clock, seconds=limits.REFUSAL_LOG_SECONDS)

    def note(self, peer: str, refused: Refused) -> None:
        """Count a refusal, and log it unless the same reason and peer were logged within `REFUSAL_LOG_SECONDS`."""
        with self._lock:
            self.counts[refused.reason] += 1
        level = logging.INFO if isinstance(refused, HungUp) else logging.WARNING
        # The level is part of the kind, so that a hang-up does not suppress the warning about a real TLS error.
        suppressed = self._log.admit((level, refused.reason, peer))
        if suppressed is None:
            return
        remedy = f" ({refused.remedy})" if refused.remedy else ""
        count = f"; {suppressed} more like this since the last line" if suppressed else ""
        # Applications' log filters read the template and its arguments, and error trackers group by the template.
        LOGGER.log(level, "refused [%s] %s: %s%s%s", refused.reason, peer, refused.message, remedy, count)
