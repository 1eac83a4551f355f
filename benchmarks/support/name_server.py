"""A name server on loopback that has only the TXT records of the benchmarks' mail, and asks no other server.

It prints its address, and answers until its standard input ends. Then it prints how many records it has sent.
It shares the cores with the nodes, so it sends prepared bytes instead of using a DNS library.
"""

import signal
import socket
import sys
from collections.abc import Iterator
from select import select
from struct import pack
from typing import Final

from benchmarks.support import mail

COMMAND: Final = (sys.executable, "-m", "benchmarks.support.name_server")
TTL_SECONDS: Final = 3600
_HEADER_BYTES: Final = 12
_TXT_IN: Final = pack(">HH", 16, 1)
_NAME_OF_QUESTION: Final = pack(">H", 0xC000 | _HEADER_BYTES)
_FOUND: Final = pack(">5H", 0x8180, 1, 1, 0, 0)
_NO_SUCH_NAME: Final = pack(">5H", 0x8183, 1, 0, 0, 0)


def _with_length(text: str) -> bytes:
    return bytes([len(text)]) + text.encode()


def _records() -> Iterator[tuple[bytes, bytes]]:
    """Yield each question with its record, in the format of RFC 1035, 4.1."""
    for name, text in mail.txt_records():
        question = b"".join(map(_with_length, [*name.split("."), ""])) + _TXT_IN
        yield question, _NAME_OF_QUESTION + _TXT_IN + pack(">IH", TTL_SECONDS, 1 + len(text)) + _with_length(text)


def main() -> None:
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)  # A benchmark that is interrupted does not read the count.
    records, sent = dict(_records()), 0
    with socket.socket(type=socket.SOCK_DGRAM) as server:
        server.bind(("127.0.0.1", 0))
        print("{}:{}".format(*server.getsockname()), flush=True)
        while select([server, sys.stdin], [], [])[0] == [server]:
            query, client = server.recvfrom(512)
            question = query[_HEADER_BYTES : query.find(0, _HEADER_BYTES) + 1 + len(_TXT_IN)]
            record = records.get(question.lower(), b"")
            server.sendto(query[:2] + (_FOUND if record else _NO_SUCH_NAME) + question + record, client)
            sent += bool(record)
    print(sent)


if __name__ == "__main__":
    main()
