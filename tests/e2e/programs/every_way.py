"""A program that calls its node in every way: `python every_way.py WORKERS CONTROL`.

It does so for each word on standard input, and prints the word if all answers were right.
"""

import asyncio
import sys
from itertools import islice
from queue import SimpleQueue
from typing import Any

from raftcluster import Client, Mail, Worker
from tests.support.varied_mail import varied_mail

SECONDS = 60.0
LONG_LIST = 1_200
"""More mails than one list call holds."""


def check_mail(worker: Worker, word: str) -> None:
    first, second, third, fourth = islice(varied_mail(word), 4)
    submitted: SimpleQueue[Any] = SimpleQueue()
    worker.greylist.submit(lambda verdict, error: submitted.put(verdict or error), **first, deadline=SECONDS)
    assert submitted.get(timeout=SECONDS).reason == "new"
    assert worker.greylist.check(**second, deadline=SECONDS).reason == "new"
    assert asyncio.run(worker.greylist.acheck(**third, deadline=SECONDS)).reason == "new"
    verdicts = worker.greylist.check_many([Mail(**first), Mail(**fourth)], deadline=SECONDS)
    assert [verdict.reason for verdict in verdicts] == ["early", "new"]
    mails = [Mail(**mail) for mail in islice(varied_mail(f"{word}-list"), LONG_LIST)]
    verdicts = asyncio.run(worker.greylist.acheck_many(mails[::2], deadline=SECONDS))
    assert [verdict.reason for verdict in verdicts] == ["new"] * (LONG_LIST // 2)
    verdicts = worker.greylist.check_many(mails, deadline=SECONDS)
    assert [verdict.reason for verdict in verdicts] == ["early", "new"] * (LONG_LIST // 2)


def read_streams(caller: Worker | Client, prefix: str) -> None:
    """Watch and list more bytes, and then more items, than a stream's window holds."""
    values = [bytes(600_000)] * 3 + list(range(150))
    keys = [f"{prefix}{number:03}" for number in range(len(values))]
    changes = [("set", key, value) for key, value in zip(keys, values, strict=True)]
    with caller.config.watch(prefix, since=caller.config.revision()) as watch:
        for some in (changes[:2], changes[2:3], changes[3:-1], changes[-1:]):
            revision = caller.config.transact([], some, deadline=SECONDS)
        assert [change.value for change in islice(watch, len(values))] == values
    assert [entry.value for entry in caller.config.at(revision, prefix).values()] == values
    assert caller.config.keys(prefix) == keys


def main(socket: str, control: str) -> None:
    applied: SimpleQueue[Any] = SimpleQueue()
    with Worker(socket) as worker:
        worker.config.apply("site/", applied.put)
        for word in map(str.strip, sys.stdin):
            with worker.lease(word, wait=SECONDS):
                worker.config.set("site/word", word, deadline=SECONDS)
            assert worker.config.get("site/word") == word
            assert worker.config.get("site/missing", "default") == "default"
            while word not in applied.get(timeout=SECONDS).values():
                pass
            check_mail(worker, word)
            read_streams(worker, f"{word}/worker/")
            read_streams(Client(control), f"{word}/client/")
            worker.maillog.write("antispam", "Deleted", subject=word)
            print(word, flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
