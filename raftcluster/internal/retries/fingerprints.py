"""Fingerprints of calls, which tell the retry of a call from another call with the same request id.

The caller's process takes the fingerprint from the arguments that the program has passed, and the cluster stores it
with the result. The commands would not do, because the library puts host names, times and random tokens into them.

The first byte of a fingerprint is its *form*, which says how the call was described. Only fingerprints of one form are
comparable. They are stored, so a release that describes calls differently must use new forms.
"""

# It loads OpenSSL, which a command that only reads does not need. Nodes and workers import it elsewhere.
__lazy_modules__ = ["hashlib"]

import dataclasses
import inspect
import os
from collections.abc import Callable, Mapping, Set
from functools import cache
from hashlib import blake2b
from typing import Any, Final

FINGERPRINT_BYTES: Final = 9
NO_FINGERPRINT: Final = bytes(FINGERPRINT_BYTES)
"""Stands for a call that was not described, such as one from a worker of 2.0."""
API_FORM: Final = 1
EXTENSION_FORM: Final = 2
_OBJECT_FORMS: Final = range(3, 256)

_NOT_THE_CHANGE: Final = frozenset(
    ["author", "reason", "deadline", "wait", "wait_s", "conditions", "expect_revision", "progress"]
)
"""The parameters that do not say what is changed: remarks, timeouts, and conditions that a retry reads again."""
NOTE_KEY: Final = "\0raftcluster"
"""The key under which an encoded record describes its caller's class, which may change between two attempts.

It cannot collide with a field name. See `objects.fit`.
"""
_signature_of: Final = cache(inspect.signature)


def object_form(version: int) -> int:
    """Return the form for the commands of an object. Each version of its class may encode the same call differently."""
    return _OBJECT_FORMS[version % len(_OBJECT_FORMS)]


def fingerprint(call: object, form: int) -> bytes:
    """Return the fingerprint of the call that `call` describes."""
    try:
        return bytes([form]) + _digest(call, {})
    except RecursionError:  # The call itself rejects such a value, with a better message.
        return NO_FINGERPRINT


def are_different(first: bytes, second: bytes) -> bool:
    """Return whether two fingerprints prove that their calls differ."""
    return first[0] == second[0] and first != second


def describe_arguments(name: str, arguments: Mapping[str, object]) -> object:
    """Describe a call by its name, and by those of its arguments that say what is changed."""
    return name, {key: value for key, value in arguments.items() if key not in _NOT_THE_CHANGE}


def describe_call(method: Callable[..., Any], arguments: tuple[Any, ...], named: Mapping[str, Any]) -> object:
    """Describe a call of a method of the API, alike for a node, a worker and the asyncio version.

    `arguments` excludes `self`. Defaults are left out, so a later release may add parameters.
    """
    signature = _signature_of(method)
    try:
        _, *given = signature.bind(None, *arguments, **named).arguments.items()
    except TypeError:  # The call itself raises this, too.
        return None
    name = method.__name__.removeprefix("a") if inspect.iscoroutinefunction(method) else method.__name__
    defaults = {key: parameter.default for key, parameter in signature.parameters.items()}
    return describe_arguments(name, {key: value for key, value in given if not _is_same(value, defaults[key])})


def _is_same(value: object, default: object) -> bool:
    return type(value) is type(default) and value == default


def _digest(value: object, known: dict[int, tuple[object, bytes]]) -> bytes:
    """Hash a value alike in every process. `known` has the digests so far, because values may share their parts.

    An object whose content cannot be read without an effect, such as an iterator or an open file, counts as any other.
    """
    if id(value) in known:
        return known[id(value)][1]
    match value:
        case None | bool():
            content = repr(value).encode()
        case int():
            content = b"int %x" % value
        case float():
            content = b"int %x" % int(value) if value.is_integer() else b"float " + value.hex().encode()
        case str():
            content = b"str " + value.encode("utf-8", "surrogatepass")
        case bytes() | bytearray() | memoryview():
            content = b"bytes " + bytes(value)
        case os.PathLike():
            return _digest(os.fspath(value), known)
        case list() | tuple():
            content = b"list " + b"".join([_digest(item, known) for item in value])
        case Mapping():
            pairs = [_digest(pair, known) for pair in value.items() if not _is_note(pair[0])]
            content = b"dict " + b"".join(sorted(pairs))
        case Set():
            content = b"set " + b"".join(sorted([_digest(item, known) for item in value]))
        case _ if dataclasses.is_dataclass(value) and not isinstance(value, type):
            return _digest({each.name: getattr(value, each.name) for each in dataclasses.fields(value)}, known)
        case _:
            content = b"object"
    digest = blake2b(content, digest_size=FINGERPRINT_BYTES - 1).digest()
    known[id(value)] = value, digest  # The reference keeps the id from being reused.
    return digest


def _is_note(key: object) -> bool:
    return isinstance(key, str) and key == NOTE_KEY  # Under `python -bb`, comparing bytes with a string raises.
