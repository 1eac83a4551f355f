"""Conversion of the outcomes of stage 3 into verdicts."""

import threading
from collections import OrderedDict
from collections.abc import Sequence
from dataclasses import replace
from functools import lru_cache
from typing import Final

from raftcluster.codec import Value
from raftcluster.mail.greylist.hashable import plain_text
from raftcluster.mail.greylist.machine import check
from raftcluster.mail.greylist.machine.check import ACCESS_LINE, FLAGS_AT, RESULT, CheckOutcome, Mail
from raftcluster.mail.greylist.machine.rules import DEFER, PASS, Action, normal_recipient
from raftcluster.mail.greylist.machine.settings import Settings, SettingsRevision
from raftcluster.mail.greylist.reasons import CLIENT, CORRESPONDENT, EARLY, KNOWN, NEW, SENDER, WAITED
from raftcluster.mail.greylist.reply import to_reply
from raftcluster.mail.greylist.stages.batch import MailBatch
from raftcluster.mail.greylist.verdict import Verdict, undecided

INSTANCES_KEPT: Final = 10_000
"""Size of the cache that records which recipient of each SMTP transaction got the X-Greylist header."""
VERDICTS_KEPT: Final = 4_096
"""Size of each of the two LRU caches of verdicts, for deferrals and for first passes.

They are cached because creating a verdict costs as much as packing its check.
"""

_KNOWN: Final = Verdict(action=PASS, reason=KNOWN)
_WITHOUT_WAIT: Final = {
    passes: Verdict(action=PASS, reason=reason)
    for passes, reason in {check.SERVED: CLIENT, check.KNOWN_SENDER: SENDER, check.ANSWER: CORRESPONDENT}.items()
}


class Verdicts:
    """Creates one node's verdicts, and counts those given while `replicate` is off. May be used from any thread."""

    def __init__(self, node_name: str) -> None:
        self._node_name = node_name
        self._lock = threading.RLock()  # Reentrant: a signal handler may make a nested call.
        # For each SMTP instance, the recipient that got the message's header.
        self._headers: OrderedDict[str, bytes] = OrderedDict()
        self.unshared: dict[Action, int] = {PASS: 0, DEFER: 0}
        """Number of verdicts since startup that this node gave because `replicate` is off, by action."""

    def of_results(self, batch: MailBatch, results: Sequence[Value]) -> list[Verdict | None]:
        """Return the verdicts for the cluster's results, with None for each mail that the cluster did not decide."""
        current = batch.current
        verdicts: list[Verdict | None] = []
        deferrals: tuple[dict[bytes, Verdict], ...] = ({}, {})  # First attempts in one entry have equal results.
        is_same_text = "%r" not in current.settings.text
        for mail, command, result in zip(batch.mails, batch.commands, results, strict=True):
            if type(result) is not bytes:
                verdict = None
            elif result[1] and result[0] == check.PASSED:
                verdict = _KNOWN
            elif (verdict := (shared := deferrals[command[FLAGS_AT] & ACCESS_LINE > 0]).get(result)) is None:
                verdict = self._of_outcome(current, mail, command, RESULT.unpack(result))
                if is_same_text and result[0] == check.DEFERRED:
                    shared[result] = verdict
            verdicts.append(verdict)
        return verdicts

    def of_own_table(
        self, current: SettingsRevision, mail: Mail, command: bytes, outcome: CheckOutcome, *, is_final: bool
    ) -> Verdict:
        """Return the verdict of this node's own table. It is degraded, unless it is final or `replicate` is off."""
        verdict = self._of_outcome(current, mail, command, outcome)
        if current.replicate:
            return replace(verdict, degraded=not is_final)
        with self._lock:
            self.unshared[verdict.action] += 1
        return verdict

    def undecided(self, settings: Settings, action: Action, mail: Mail, reason: str) -> Verdict:
        """Return the degraded verdict for a check that could not be decided. `reason` is the code of the error."""
        recipient = _recipient_of(mail) if "%r" in settings.text else b""
        return undecided(action, reason, settings.delay, settings.text, recipient)

    def _of_outcome(self, current: SettingsRevision, mail: Mail, command: bytes, outcome: tuple[int, ...]) -> Verdict:
        """Return the verdict for the fields of a `CheckOutcome`."""
        passes, before, _, left, delayed = outcome
        settings = current.settings
        if passes:
            if passes != check.PASSED:
                return _WITHOUT_WAIT[passes]
            if before:
                return _KNOWN
            header = settings.header if self._has_header(settings, mail) else ""
            return _first_pass(delayed // 1000, header, self._node_name)
        waits = current.access_line_waits if command[FLAGS_AT] & ACCESS_LINE else current.waits
        reason = NEW if left == waits.delay else EARLY
        recipient = _recipient_of(mail) if "%r" in settings.text else b""
        return _deferral(reason, -(-left // 1000), settings.training, settings.text, recipient)

    def _has_header(self, settings: Settings, mail: Mail) -> bool:
        """Return True if a first pass gets the X-Greylist header.

        It gets none in training mode, if the setting `header` is empty, or if another recipient of the same message
        already got it.
        """
        if settings.training or not settings.header:
            return False
        if not mail.instance:
            return True
        recipient = _recipient_of(mail)
        with self._lock:
            try:
                owner = self._headers.setdefault(mail.instance, recipient)
            except TypeError:  # An unhashable instance must not fail the other checks of its batch.
                owner = self._headers.setdefault(plain_text(mail.instance), recipient)
            if len(self._headers) > INSTANCES_KEPT:
                self._headers.popitem(last=False)
        return owner == recipient


def _recipient_of(mail: Mail) -> bytes:
    return bytes(normal_recipient(mail.recipient))  # A caller may pass a bytearray, which is unhashable.


@lru_cache(maxsize=VERDICTS_KEPT)
def _first_pass(seconds: int, header: str, node: str) -> Verdict:
    line = "X-Greylist: " + header.replace("%s", str(seconds)).replace("%h", node) if header else None
    return Verdict(action=PASS, reason=WAITED, delayed_seconds=seconds, header=line)


@lru_cache(maxsize=VERDICTS_KEPT)
def _deferral(reason: str, seconds: int, is_training: bool, text: str, recipient: bytes) -> Verdict:
    if is_training:
        return Verdict(action=PASS, reason=reason, seconds_left=seconds, training=True)
    return Verdict(action=DEFER, reason=reason, seconds_left=seconds, text=to_reply(text, seconds, recipient))
