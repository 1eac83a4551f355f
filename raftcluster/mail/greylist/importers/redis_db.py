"""Reads the string values of a Redis or Valkey database, from its RDB file or from the server via `redis-cli`."""

import re
import shutil
from collections.abc import Iterator
from itertools import islice
from typing import IO, Final

from raftcluster.errors import Rejected
from raftcluster.mail.greylist.importers.sources import BLOCK_BYTES, output_of

Item = tuple[bytes, bytes, float | None]
"""A key, its value, and the Unix time at which it expires, or None."""

_STRING = 0
_EXPIRY_MS = 0xFC
_EXPIRY = 0xFD
_END = 0xFF
_SKIPPED: Final = {
    **dict.fromkeys((9, 10, 11, 12, 13, 16, 17, 20), "ss"),  # small collections, packed into one string
    **dict.fromkeys((1, 2, 14), "s(s)"),  # lists and sets
    **dict.fromkeys((3, 4), "s(ss)"),  # old sorted sets, hashes
    5: "s(s8)",  # sorted set
    7: "snm",  # value of a module
    18: "s(ns)",  # list
    15: "s(ss)nnn(snn(888n)(s8(88)))",  # streams
    19: "s(ss)nnnnnnnn(snnn(888n)(s8(88)))",
    21: "s(ss)nnnnnnnn(snnn(888n)(s88(88)))",
    24: "s8(nss)",  # hashes whose fields expire
    25: "s8s",
    0xF4: "nnn",  # sizes of a slot
    0xF5: "s",  # function
    0xF7: "nm",  # data of a module
    0xF8: "n",  # idle time
    0xF9: "1",  # frequency of use
    0xFA: "ss",  # property of the file
    0xFB: "nn",  # sizes of a database
    0xFE: "n",  # number of a database
}
"""The layout of each item type that the importer skips in a dump.

`s` is a string, `n` is a number, and a digit is that many bytes. Parentheses stand for a count, followed by that many
repetitions of their content. `m` stands for a module's fields, each preceded by its type, and terminated by type 0.
"""
_MODULE_FIELDS: Final = {1: "n", 2: "n", 3: "4", 4: "8", 5: "s"}
_SERVER_KEYS: Final = 20_000
"""Number of keys that one run of `redis-cli` fetches."""


def from_file(content: IO[bytes]) -> Iterator[Item]:
    """Yield the string items of all databases in an RDB file.

    Raises `ValueError` on reaching a truncated part or a value of an unknown type.
    """
    file = _Reader(content)
    file.take(9)  # Skip the name and the version of the format.
    expires = None
    while (kind := file.take(1)[0]) != _END:
        if kind == _STRING:
            yield file.string(), file.string(), expires
        elif kind == _EXPIRY_MS:
            expires = int.from_bytes(file.take(8), "little") / 1000
        elif kind == _EXPIRY:
            expires = int.from_bytes(file.take(4), "little")
        elif kind in _SKIPPED:
            file.skip(_SKIPPED[kind])
        else:
            raise ValueError(f"it has a value of unknown type {kind}")
        if kind < 0xF0:
            expires = None


def from_server(address: str, pattern: str) -> Iterator[Item]:
    """Yield the items whose keys match `pattern`, assuming that their values are numbers.

    Keys with characters other than ASCII letters, digits and `_ : . { } -` are skipped. `address` is
    `redis://HOST:PORT/DB` or the path of a socket. Raises `Rejected` if the server cannot be read, or if `address`
    contains a password.
    """
    if "@" in address and "://" in address:
        raise Rejected(
            "other users can see a password in a command line",
            subject="source",
            remedy="put it in the environment variable REDISCLI_AUTH",
        )
    tool = "valkey-cli" if not shutil.which("redis-cli") and shutil.which("valkey-cli") else "redis-cli"
    command = [tool, "-u" if "://" in address else "-s", address]
    remedy = "this needs redis-cli, and any password in the variable REDISCLI_AUTH; or specify the file dump.rdb"
    with output_of([*command, "--scan", "--pattern", pattern], address, remedy) as scanned:
        plain = (line.rstrip() for line in scanned if re.fullmatch(rb"[\w:.{}-]+\n?", line))
        while keys := sorted(set(islice(plain, _SERVER_KEYS))):
            # TIME makes the expiry exact, however long all this takes.
            script = b"".join(b"GET %s\nPTTL %s\nTIME\n" % (key, key) for key in keys)
            with output_of([*command, "--csv"], address, remedy, input=script) as output:
                answers = output.read().replace(b'"', b"").splitlines()
            try:
                for key, value, left, now in zip(keys, answers[::3], answers[1::3], answers[2::3], strict=True):
                    if value != b"NULL":
                        yield key, value, int(now.partition(b",")[0]) + int(left) / 1000 if int(left) > 0 else None
            except ValueError as error:
                raise Rejected(
                    f"{address} does not answer GET, PTTL and TIME", subject=address, remedy=remedy
                ) from error


class _Reader:
    """Sequential reader for an RDB file. Raises `ValueError` if the file is truncated."""

    def __init__(self, content: IO[bytes]) -> None:
        self._content = content

    def take(self, count: int) -> bytes:
        """Consume `count` bytes and return them.

        If `count` exceeds `BLOCK_BYTES`, the bytes are skipped and the result is empty, since no key or timestamp is
        that long.
        """
        taken = b""
        for left in range(count, 0, -BLOCK_BYTES):
            if len(taken := self._content.read(min(left, BLOCK_BYTES))) < min(left, BLOCK_BYTES):
                raise ValueError("it is truncated")
        return taken if count <= BLOCK_BYTES else b""

    def number(self) -> int:
        return self._number_from(self.take(1)[0])

    def _number_from(self, first: int) -> int:
        if first < 0x40:
            return first
        if first < 0x80:
            return (first & 0x3F) << 8 | self.take(1)[0]
        return int.from_bytes(self.take(4 if first == 0x80 else 8), "big")

    def string(self) -> bytes:
        """Read a string. A compressed one is skipped and returned as empty; hashes and times are never compressed."""
        first = self.take(1)[0]
        if first < 0xC0:
            return self.take(self._number_from(first))
        if first < 0xC3:
            return b"%d" % int.from_bytes(self.take(1 << (first & 3)), "little", signed=True)
        compressed = self.number()
        _ = self.number()  # The length after decompression is not needed.
        self.take(compressed)
        return b""

    def skip(self, layout: str) -> None:
        signs = iter(layout)
        for sign in signs:
            if sign == "(":
                group = sign
                while group.count("(") > group.count(")"):
                    group += next(signs)
                for _ in range(self.number()):
                    self.skip(group[1:-1])
            elif sign == "s":
                self.string()
            elif sign == "m":
                while kind := self.number():
                    if kind not in _MODULE_FIELDS:
                        raise ValueError(f"it has a module field of unknown type {kind}")
                    self.skip(_MODULE_FIELDS[kind])
            elif sign == "n":
                self.number()
            else:
                self.take(int(sign))
