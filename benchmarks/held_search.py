"""How long searches take in a large quarantine: `python -m benchmarks.held_search DIRECTORY [MESSAGES]`.

A real node is filled with small messages, and then builds its index from nothing. DIRECTORY must not exist yet, and is
deleted afterwards. A million messages take about 6 GB there.
"""

from __future__ import annotations

import hashlib
import shutil
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from queue import SimpleQueue
from typing import Any, Final

import raftcluster
from raftcluster import Node, Service
from raftcluster.codec import Value
from raftcluster.errors import RaftclusterError
from raftcluster.events.system_log import SystemLog
from raftcluster.mail.quarantine import limits
from raftcluster.mail.quarantine.envelope import Envelope
from raftcluster.mail.quarantine.extension import FOLDER
from raftcluster.mail.quarantine.held_mail import KEY
from raftcluster.mail.quarantine.ids import id_at
from raftcluster.mail.quarantine.machine import NAME, Content
from raftcluster.mail.quarantine.search.search import INDEX_FOLDER
from raftcluster.mail.quarantine.settings import DEFAULT_RETENTION
from tests.support.helpers import free_ports

BATCH: Final = 500


def fill(node: Node, folder: Path, count: int) -> None:
    """Hold `count` messages as `serve --quarantine` does, but many in a log entry, and without flushing the files."""
    folder.mkdir(mode=0o700, exist_ok=True)
    first = int(time.time() * 1000) - count
    outcomes: SimpleQueue[dict[int, RaftclusterError]] = SimpleQueue()
    for start in range(0, count, BATCH):
        numbers = range(start, min(start + BATCH, count))
        commands = [_capture(folder, number, first + number) for number in numbers]
        node.submit_many(NAME, commands, lambda _, errors: outcomes.put(errors), deadline=120)
        for error in outcomes.get().values():
            raise error


def _capture(folder: Path, number: int, milliseconds: int) -> Value:
    subject = f"Your order {number} is waiting for your confirmation"
    message = (
        f"From: Shop {number} <news{number}@shop.example>\r\nSubject: {subject}\r\nX-Spam: Yes\r\n\r\nHello.\r\n"
    ).encode()
    digest = hashlib.sha256(message).digest()
    ident = id_at(milliseconds)[:12] + digest.hex()[:20]
    (folder / ident).write_bytes(message)
    envelope = Envelope(f"bounce-{digest.hex()[:16]}@mailer.example")
    envelope.rcpt(f"user{number % 50_000}+shop@example.org")
    lifetime = DEFAULT_RETENTION * 1000
    content = Content(bytes.fromhex(ident), envelope.values(), digest, len(message), ident, subject, lifetime, "mx1")
    return ["capture", *content, content.seal(KEY)]


@contextmanager
def _timed(what: str) -> Iterator[None]:
    wall = time.monotonic()
    processor = time.process_time()
    yield
    seconds = f"{time.monotonic() - wall:.2f} s, {time.process_time() - processor:.2f} s of processor time"
    print(f"{what}: {seconds}", flush=True)


def _search(node: Node, **terms: Any) -> None:
    with _timed(f"search {terms}"):
        pages = [node.quarantine.search(**terms)]
        while pages[-1].next:
            pages.append(node.quarantine.search(pages[-1].next, **terms))
    print(f"    {sum(len(page.messages) for page in pages)} found in {len(pages)} pages", flush=True)


def main(directory: Path, count: int) -> None:
    """Fill a node in `directory` with `count` messages, and print the times."""
    vars(limits).update(QUARANTINE_MESSAGES=count, QUARANTINE_BYTES=1024 * count)
    directory.mkdir(mode=0o700)
    try:
        raftcluster.init(directory, cluster="bench", node="mx1", listen=("127.0.0.1", free_ports(1)[0]))
        quiet: dict[str, Any] = {"nameservers": "none", "outlet": SystemLog(journal=None, syslog=None)}
        with Service(directory, ready_seconds=600, **quiet) as service, _timed(f"hold {count} messages"):
            fill(service.node, directory / FOLDER, count)
        with Service(directory, ready_seconds=600, quarantine=("127.0.0.1", 0), **quiet) as service:
            _measure(service.node)
            print(f"the index has {sum(each.stat().st_size for each in (directory / INDEX_FOLDER).iterdir())} bytes")
    finally:
        shutil.rmtree(directory)


def _measure(node: Node) -> None:
    index = node.quarantine.index
    assert index is not None
    with _timed("the newest page, without the index"):
        node.quarantine.search(consistency="local")
    with _timed("build the index"):
        while not index.catch_up():
            time.sleep(0.5)
    with _timed("the newest page"):
        node.quarantine.search(consistency="local")
    _search(node, recipient="user7@example.org")
    _search(node, sender="news7@shop.example")
    _search(node, address="nobody@example.org")
    _search(node, subject="order 7 is")
    _search(node, since=time.time() - 2)


if __name__ == "__main__":
    main(Path(sys.argv[1]), int(sys.argv[2]) if sys.argv[2:] else 1_000_000)
