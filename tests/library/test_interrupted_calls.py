"""A call of several commands says "not applied" only if none of them was applied, wherever it is interrupted."""

import io
import os
import threading
from collections.abc import Callable, Iterator
from functools import partial
from itertools import count
from pathlib import Path
from typing import Any

import pytest

from raftcluster import Incomplete, InProgress, Node, OutcomeUnknown, RaftclusterError, Rejected, Unavailable
from raftcluster.errors import StorageFull
from raftcluster.mail.quarantine import api as quarantine_api
from raftcluster.mail.quarantine.envelope import Envelope
from raftcluster.testing import Cluster

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]

Call = Callable[[], object]


@pytest.fixture(scope="module")
def node() -> Iterator[Node]:
    with Cluster(1, replay=False) as cluster:
        cluster[0].greylist.configure({"correspondents": True})
        cluster[0].quarantine.attach(bytes(32), lambda reference: io.BytesIO(), lambda *_: "250 taken")
        yield cluster[0]


def mails(number: int) -> list[tuple[str, str]]:
    return [("anna@example.org", f"to{each}@example.net") for each in range(number)]


def adding_correspondents(node: Node, folder: Path) -> Call:
    return partial(node.greylist.correspondents.add, mails(250))


def learning_from_a_log(node: Node, folder: Path) -> Call:
    class SlowPipe(io.BytesIO):
        def read1(self, size: int | None = -1) -> bytes:
            return self.readline()

    lines = [
        b"Jan 10 00:00:00 mx postfix/pickup[1]: 4F2A81C0DE: uid=1000 from=<anna>\n",
        b"Jan 10 00:00:00 mx postfix/qmgr[2]: 4F2A81C0DE: from=<anna@example.org>, size=1, nrcpt=2 (queue active)\n",
        *(
            b"Jan 10 00:00:00 mx postfix/smtp[3]: 4F2A81C0DE: to=<%b@example.net>, relay=mx[192.0.2.1]:25, "
            b"delay=1, delays=0/0/0/1, dsn=2.0.0, status=sent (250 ok)\n" % name
            for name in (b"ben", b"carla")
        ),
    ]
    return partial(node.greylist.correspondents.load, SlowPipe(b"".join(lines)))


def importing_records(node: Node, folder: Path) -> Call:
    node.greylist.correspondents.add(mails(600))
    file = folder / "records.jsonl"
    file.write_text("".join(node.greylist.records.export()))
    return partial(node.greylist.records.load, file)


def forgetting_records(node: Node, folder: Path) -> Call:
    return partial(node.greylist.records.forget, sender="anna@bücher.example")


def discarding_messages(node: Node, folder: Path) -> Call:
    envelope = Envelope("anna@example.net")
    envelope.rcpt("ben@example.org")
    held = node.quarantine.capture(envelope, digest=os.urandom(32), size=1, reference="file", reason="spam")
    others = [os.urandom(16).hex() for _ in range(quarantine_api.BATCH_MESSAGES)]
    return partial(node.quarantine.discard_many, [held, *others])


@pytest.mark.parametrize("kind", [Unavailable, StorageFull, Rejected])
@pytest.mark.parametrize(
    "prepare", [adding_correspondents, learning_from_a_log, importing_records, forgetting_records, discarding_messages]
)
def test_call_that_fails_after_its_first_command_does_not_say_not_applied(
    node: Node, tmp_path: Path, prepare: Callable[[Node, Path], Call], kind: type[RaftclusterError]
) -> None:
    propose = node._runtime.propose
    caller = threading.current_thread()

    def fail_after(applied: int, numbers: Iterator[int], *arguments: Any, **named: Any) -> Any:
        if threading.current_thread() is caller and next(numbers) >= applied:
            raise kind("the fault")
        return propose(*arguments, **named)

    for applied, expected in enumerate([kind, OutcomeUnknown if kind is Unavailable else (Incomplete, InProgress)]):
        call = prepare(node, tmp_path)
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(node._runtime, "propose", partial(fail_after, applied, count()))
            with pytest.raises(expected, match="the fault"):
                call()
