"""Counts of a node's degraded verdicts, for `stats` and `explain`.

A verdict is counted where its caller gets it. The node's timeout and the caller's own may each produce a verdict for
the same check, and only one of the two is delivered.
"""

import threading
import time
from collections import OrderedDict, deque
from collections.abc import Sequence
from typing import Final

from raftcluster.mail.greylist.findings import NO_FINDINGS
from raftcluster.mail.greylist.hashable import hashable_mail
from raftcluster.mail.greylist.machine.check import KEY_AT, Mail
from raftcluster.mail.greylist.machine.rules import DEFER, PASS, Action
from raftcluster.mail.greylist.settings.known import KnownSettings
from raftcluster.mail.greylist.stages.answer_sheet import Answer
from raftcluster.mail.greylist.stages.batch import MailBatch
from raftcluster.mail.greylist.stages.overdue import OverdueWatch
from raftcluster.mail.greylist.stages.stage2_pack import Packer
from raftcluster.mail.greylist.verdict import WITHOUT_SETTINGS, Verdict

DEGRADED_KEPT: Final = 10_000
"""Maximum number of triplets whose degraded verdicts are counted individually, so that `explain` can show them."""
INDEX_SECONDS: Final = 1.0
"""Time after the last degraded verdict at which the kept mails are reduced to the keys of their triplets.

That parses the senders' data, which neither the tick thread nor an overloaded node should spend time on.
"""


class DegradedCounts:
    """The degraded verdicts since startup. May be used from any thread."""

    def __init__(self, settings: KnownSettings, packer: Packer, watch: OverdueWatch) -> None:
        self._settings = settings
        self._packer = packer
        self._watch = watch
        self._lock = threading.RLock()  # Reentrant: a signal handler may make a nested call.
        # Separate, so that `add` never waits for the packing.
        self._index_lock = threading.RLock()
        self._unindexed: deque[Mail] = deque(maxlen=DEGRADED_KEPT)
        self._by_triplet: OrderedDict[bytes, int] = OrderedDict()
        self.by_action: dict[Action, int] = {PASS: 0, DEFER: 0}

    def add(self, mails: Sequence[Mail], indexes: Sequence[int], answers: Sequence[Answer]) -> None:
        """Count the degraded verdicts among the answers for the mails at `indexes`."""
        if not [answer for answer in answers if type(answer) is Verdict and answer.degraded]:
            return
        with self._lock:
            for index, answer in zip(indexes, answers, strict=True):
                if type(answer) is Verdict and answer.degraded:
                    self.by_action[answer.action] += 1
                    if answer is not WITHOUT_SETTINGS:
                        self._unindexed.append(mails[index])
        self._watch.add(self._index, time.monotonic() + INDEX_SECONDS)

    def of_triplet(self, key: bytes) -> int:
        """Return how many degraded verdicts this node has given for a triplet, as far as it remembers."""
        with self._index_lock:
            self._index()
            return self._by_triplet.get(key, 0)

    def _index(self) -> None:
        with self._index_lock:
            with self._lock:
                mails = list(self._unindexed)
                self._unindexed.clear()
            current = self._settings.known
            if current is None or not mails:
                return
            mails = list(map(hashable_mail, mails))
            batch = MailBatch(current, range(len(mails)), mails, [NO_FINDINGS] * len(mails))
            self._packer.pack(batch)
            for command in batch.commands:
                key = command[KEY_AT]
                self._by_triplet[key] = self._by_triplet.pop(key, 0) + 1
            while len(self._by_triplet) > DEGRADED_KEPT:
                self._by_triplet.popitem(last=False)
