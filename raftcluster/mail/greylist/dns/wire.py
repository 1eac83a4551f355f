"""Encoding of DNS queries and parsing of their answers (RFC 1035, section 4).

The answers are controlled by a sender's domain. dnspython and pycares build objects for everything in an answer, with
no bound on the work, and pycares does not expose the TTL of a negative answer. This parser extracts only what SPF and
blocklists need, and bounds its work. The tests compare it with dnspython.
"""

import struct
from _socket import AF_INET, AF_INET6, inet_ntop  # Importing pysyncobj breaks socket.inet_ntop.
from typing import Final, NamedTuple

from raftcluster.internal import limits as core_limits
from raftcluster.mail.greylist import limits

DNS_ANSWER_RECORDS: Final = 256
"""Maximum number of records in an answer. A larger answer is treated as no answer."""
DNS_ANSWER_PARTS: Final = 1_000
"""Maximum total number of labels and strings in an answer's records. A larger answer is treated as no answer."""
DNS_CACHE_SECONDS: Final = 3_600.0
"""Maximum caching time regardless of TTL, so that a corrected record takes effect within an hour."""


KINDS: Final = {"A": 1, "PTR": 12, "MX": 15, "TXT": 16, "AAAA": 28}
UDP_BYTES: Final = 1_232
"""The UDP payload size that the node accepts. It fits on any link that carries IPv6."""

# Record types, and the record class.
_NS: Final = 2
_SOA: Final = 6
_OPT: Final = 41
_INTERNET: Final = 1

# Header flags, and the response codes in their low four bits.
_IS_ANSWER: Final = 0x8000
_IS_AUTHORITATIVE: Final = 0x0400
_TRUNCATED: Final = 0x0200
_RECURSE: Final = 0x0100
_CAN_RECURSE: Final = 0x0080
_CODE: Final = 0x000F
_NO_ERROR: Final = 0
_NO_SUCH_NAME: Final = 3

_POINTER: Final = 0xC0
_HEAD: Final = struct.Struct(">2sHHHHH")
_RECORD: Final = struct.Struct(">HHIH")
_EDNS: Final = b"\0" + _RECORD.pack(_OPT, UDP_BYTES, 0, 0)


class DnsAnswer(NamedTuple):
    """The records that a server returned for one query."""

    texts: list[str] | None
    """The addresses, names or TXT strings. The list is empty if there are none, and None if there are too many."""
    lifetime: float


def to_question(id: bytes, name: str, kind: str) -> bytes:
    """Encode a query for the records of a name. `id` is two bytes long.

    Raises `ValueError` if `name` is not a valid DNS name.
    """
    labels = name.encode("ascii").split(b".")
    if len(name) > core_limits.NAME_BYTES or not all(0 < len(each) < 64 for each in labels):
        raise ValueError("not a valid domain name")
    packed = b"".join([len(each).to_bytes() + each for each in labels])
    return _HEAD.pack(id, _RECURSE, 1, 0, 0, 1) + packed + struct.pack(">xHH", KINDS[kind], _INTERNET) + _EDNS


def is_truncated(message: bytes) -> bool:
    """Return True if the answer is truncated, and has to be fetched again over TCP."""
    return bool(int.from_bytes(message[2:4]) & _TRUNCATED)


def is_reply(question: bytes, message: bytes) -> bool:
    """Return True if the message is a reply to this query, even an error. A reply echoes the id and the question."""
    if len(message) < _HEAD.size or message[:2] != question[:2]:
        return False
    _, flags, questions, _, _, _ = _HEAD.unpack_from(message)
    if not flags & _IS_ANSWER:
        return False
    if not questions:  # Some servers leave the question out when they refuse it.
        return flags & _CODE not in (_NO_ERROR, _NO_SUCH_NAME)
    end = len(question) - len(_EDNS)
    return questions == 1 and message[_HEAD.size : end].lower() == question[_HEAD.size : end].lower()


def to_answer(question: bytes, message: bytes) -> DnsAnswer | None:
    """Parse a server's reply to a query.

    Returns None if the server failed or refused, if it sent a referral or an empty reply that proves nothing (see
    `_proves_absence`), or if the message is malformed or not a reply to the query.
    """
    if not is_reply(question, message):
        return None
    _, flags, _, answers, authorities, _ = _HEAD.unpack_from(message)
    code = flags & _CODE
    if code not in (_NO_ERROR, _NO_SUCH_NAME):
        return None
    start = len(question) - len(_EDNS)
    reader = _Reader(message)
    try:
        answer = reader.answer(start, int.from_bytes(question[start - 4 : start - 2]), answers, authorities)
    except OverflowError:
        return DnsAnswer(None, limits.DNS_ABSENT_SECONDS)
    except struct.error, IndexError, ValueError:
        return None
    if code == _NO_ERROR and not answer.texts and not _proves_absence(flags, reader.authority_kinds):
        return None
    return answer


def _proves_absence(flags: int, authority_kinds: set[int]) -> bool:
    """Return True if a reply with no records and no error is a real negative answer.

    A non-recursive server also sends such replies, as a referral to other servers (RFC 2308, 2.2) or with no content at
    all.
    """
    if _SOA in authority_kinds:
        return True
    return _NS not in authority_kinds and bool(flags & (_IS_AUTHORITATIVE | _CAN_RECURSE))


class _Reader:
    """Parser for one DNS message. Raises `OverflowError` beyond `DNS_ANSWER_RECORDS` or `DNS_ANSWER_PARTS`."""

    def __init__(self, message: bytes) -> None:
        self._message = message
        self._steps = iter(range(DNS_ANSWER_PARTS))
        self.authority_kinds: set[int] = set()
        """The record types in the authority section, which is read only if the wanted records are missing."""

    def answer(self, at: int, wanted: int, answers: int, authorities: int) -> DnsAnswer:
        """Read the records of the `wanted` type, starting at offset `at`.

        The records' owner names are ignored, because the server has already followed any CNAME.
        """
        if answers + authorities > DNS_ANSWER_RECORDS:
            raise OverflowError
        message = self._message
        texts = list[str]()
        lifetime = DNS_CACHE_SECONDS
        for number in range(answers + authorities):
            if number == answers and texts:
                break
            at = self._name(at, follow=False)[1]
            kind, _, seconds, size = _RECORD.unpack_from(message, at)
            at += _RECORD.size + size
            if at > len(message):
                raise ValueError("the record is cut off")
            if number < answers:
                lifetime = min(lifetime, seconds)
                if kind == wanted:
                    texts.append(self._text(kind, at - size, at))
            else:
                self.authority_kinds.add(kind)
                if kind == _SOA:  # Its last field is the TTL of a negative answer (RFC 2308, 5).
                    lifetime = min(lifetime, seconds, int.from_bytes(message[at - 4 : at]))
        return DnsAnswer(texts, lifetime if texts else min(lifetime, limits.DNS_ABSENT_SECONDS))

    def _text(self, kind: int, at: int, end: int) -> str:
        if kind == KINDS["TXT"]:
            return self._strings(at, end)
        if kind in (KINDS["MX"], KINDS["PTR"]):
            return self._name(at + 2 if kind == KINDS["MX"] else at, follow=True)[0]
        return inet_ntop(AF_INET if kind == KINDS["A"] else AF_INET6, self._message[at:end])

    def _strings(self, at: int, end: int) -> str:
        message = self._message
        strings = list[bytes]()
        for _ in self._steps:
            if at >= end:
                return b"".join(strings).decode("ascii", "replace")
            start = at + 1
            at = at + 1 + message[at]
            strings.append(message[start:at])
        raise OverflowError

    def _name(self, at: int, *, follow: bool) -> tuple[str, int]:
        """Return the name at offset `at`, and the offset at which reading stopped.

        If `follow` is false, reading stops after a compression pointer, and the returned offset is the start of the
        next field.
        """
        message = self._message
        labels = list[bytes]()
        for _ in self._steps:
            size = message[at]
            if size >= _POINTER and follow:
                at = (size - _POINTER) << 8 | message[at + 1]
            elif size >= _POINTER or not size:
                return b".".join(labels)[: core_limits.NAME_BYTES + 1].decode("latin-1"), at + (2 if size else 1)
            else:
                labels.append(message[at + 1 : at + 1 + size])
                at += 1 + size
        raise OverflowError
