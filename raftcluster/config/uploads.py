"""The upload of large values, before the change that sets them: see `blobs`."""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import cached_property
from hashlib import sha256
from typing import Final, NamedTuple

from raftcluster.codec import Value
from raftcluster.config import limits
from raftcluster.config.blobs import parts_of, read_blob
from raftcluster.config.machine import NAME, PIECES_FEATURE
from raftcluster.errors import OutcomeUnknown, Rejected, Unavailable
from raftcluster.internal import limits as core_limits
from raftcluster.internal.host import Host
from raftcluster.internal.request_ids import outside_once
from raftcluster.internal.upload_pace import LAN_SECONDS, PEERS_SECONDS, UploadPace
from raftcluster.machine import ReadTables

ROOM: Final = core_limits.OPERATION_BYTES - 4 * core_limits.KIB
"""The bytes in a command for keys, values and conditions."""
UPLOAD_STALL_SECONDS: Final = 10.0
"""An upload without a deadline fails when it has not advanced for this long."""
HURRY_SECONDS: Final = 30.0
"""With less time until its caller's deadline, an upload goes as fast as it can."""
FEATURE_SECONDS: Final = 3.0
"""An upload waits this long for the members to enable pieces. Otherwise it sends whole parts."""
_REUSE_SECONDS: Final = 2.0
"""A value that expires sooner is uploaded again."""


class Peers(NamedTuple):
    """What an upload needs of the other members. The defaults suit a node that has none."""

    distance: Callable[[], float] = lambda: 0.0
    """Returns the round trip to the farthest linked member that is not an observer, in seconds."""
    wait: Callable[[float], None] = lambda deadline: None
    """See `TickHost.wait_for_lines`."""
    enable_feature: Callable[[str, float], None] = lambda name, deadline: None
    """See `Members.enable_feature`."""


class Upload:
    """Uploads the large values of one change."""

    def __init__(self, host: Host, peers: Peers, end: float) -> None:
        """`end` is the caller's deadline by the monotonic clock. It is infinite if the caller has set none."""
        self._host = host
        self._peers = peers
        self._end = end
        self._pace = UploadPace(limits.CONFIG_PART_BYTES)
        self._is_distant = False
        """This stays true once it is, because a short but thin line has a long round trip only while it is full."""

    def replace_large(
        self, changes: Sequence[Sequence[Value]], packed: Mapping[int, bytes], taken: int
    ) -> list[list[Value]]:
        """Upload the values that do not fit into the command. Return the changes, with digests in their place.

        `packed` has the values by the positions of their changes. `taken` is the number of bytes that the command needs
        for other things. Raises `Unavailable` if the upload stalls or misses the deadline.
        """
        sent = [list(each) for each in changes]
        room = ROOM - taken - sum(len(each[1]) + 48 for each in sent)
        inline = sum(map(len, packed.values()))
        for number in sorted(packed, key=lambda n: len(packed[n]), reverse=True):
            size = len(packed[number])
            if size <= limits.CONFIG_INLINE_BYTES and inline <= room:
                break
            inline -= size
            sent[number] = ["blob", sent[number][1], self._upload(packed[number])]
        return sent

    def _upload(self, packed: bytes) -> bytes:
        """Upload a value unless the cluster has it, and return its digest."""
        digest = sha256(packed).digest()

        def is_stored(tables: ReadTables, now: int) -> bool:
            blob = read_blob(tables, digest)
            if blob is None or not blob.items:
                return False
            return blob.references > 0 or blob.expires - now > _REUSE_SECONDS * 1000

        while not self._host.query(NAME, is_stored):
            for number, part in enumerate(parts_of(packed)):
                self._send_part(digest, len(packed), number, part)
        return digest

    def _send_part(self, digest: bytes, size: int, number: int, part: bytes) -> None:
        start = 0
        while start < len(part):
            self._is_distant = self._is_distant or self._peers.distance() >= LAN_SECONDS
            is_paced = self._is_distant and self._end - time.monotonic() > HURRY_SECONDS
            stop = start + self._pace.size if is_paced and self._can_send_pieces else len(part)
            piece = part[start:stop]
            began = time.monotonic()
            if len(piece) == len(part):
                self._propose(["part", digest, size, number, part])
            else:
                self._propose(["piece", digest, size, number, start, piece])
            if is_paced:
                self._peers.wait(PEERS_SECONDS)
                self._pace.on_step(len(piece), time.monotonic() - began)
            start = stop

    @cached_property
    def _can_send_pieces(self) -> bool:
        try:
            self._peers.enable_feature(PIECES_FEATURE, FEATURE_SECONDS)
        except (Rejected, Unavailable, OutcomeUnknown):  # A member is down, or runs an earlier release.
            return False
        return True

    def _propose(self, command: list[Value]) -> None:
        has_deadline = math.isfinite(self._end)
        end = self._end if has_deadline else time.monotonic() + UPLOAD_STALL_SECONDS
        while (left := end - time.monotonic()) > 0:
            with suppress(OutcomeUnknown), outside_once():  # These commands may be applied twice.
                self._host.propose(NAME, command, deadline=min(left, UPLOAD_STALL_SECONDS))
                return
        if has_deadline:
            raise Unavailable("a large value could not be uploaded in time", subject=NAME, remedy="ask again")
        raise Unavailable(
            f"the upload of a large value has not advanced for {UPLOAD_STALL_SECONDS:g} s",
            subject=NAME,
            remedy="see `raftcluster status`, and ask again",
        )
