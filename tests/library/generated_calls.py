"""Random calls for a node or a worker. They are taken from the tables of calls, so that no new one is left out."""

import email
import hashlib
import inspect
from collections.abc import Iterator
from operator import attrgetter
from random import Random
from types import SimpleNamespace
from typing import Any, NamedTuple

from raftcluster import Envelope, Mail
from raftcluster.config import limits as config_limits
from raftcluster.internal import limits
from raftcluster.notifications.limits import NOTIFICATION_TEXT_BYTES
from raftcluster.objects import Counter, Dict, Queue
from tests.support.parts import method_or_internal
from tests.support.program import CALLS


class Runs(Counter, name="runs"): ...


class Notes(Dict[str, str], name="notes"): ...


class Jobs(Queue[str], name="jobs"): ...


BODY = b"From: anna@example.net\r\nSubject: Hello\r\n\r\nHello\r\n"
EIGHT_BIT = b"j\xfcrgen@example.net"
ODD_TEXTS = ["", " ", "grüße ☃", "a\0b", "a\r\nb", "x" * 2000, "\ud800", EIGHT_BIT.decode("utf-8", "surrogateescape")]
IDS = [f"{number:032x}" for number in range(1, 6)]
ADDRESSES = ["anna@example.net", "Ben@Example.ORG", "carl@bücher.example"]
SENTINEL = object()
HEADER = email.message_from_bytes("Subject: Grüße\r\n\r\n".encode())["Subject"]
"""For raw UTF-8, Python's parser returns a `Header` and not a text."""

REACHED_THROUGH = {
    "check": ["greylist.check", "greylist.check_many"],
    "propose": ["notes.set", "notes.pop", "runs.add", "jobs.put", "jobs.get"],
    "objects.read": ["notes.get"],
}
"""Programs make these calls through other methods."""
LEFT_OUT = {
    "quarantine.upload": "It carries a part of a large message for `quarantine.hold`.",
    "query": "It takes a function. Leases use it.",
    "has_result": "A client asks this by itself when it repeats a call.",
    **dict.fromkeys(["status", "status.metrics"], "It describes the process and the moment."),
    **dict.fromkeys(
        ["config.schema", "config.values", "config.updates", "config.problem"],
        "It takes a type or a function.",
    ),
    **dict.fromkeys(
        ["changes.watch", "config.watch", "leaders.watch", "notifications.follow", "objects.watch"], "It never ends."
    ),
    **dict.fromkeys(["greylist.count_undecided", "maillog.count_dropped"], "A worker makes it by itself."),
}
"""tests/server/test_workers.py and test_waiting.py make these calls at a worker."""


def _envelope(sender: str | bytes) -> Envelope:
    envelope = Envelope(sender)
    envelope.rcpt("ben@example.org")
    return envelope


def _entry(pattern: str, comment: str = "") -> dict[str, str]:
    return {"effect": "allow", "kind": "sender", "pattern": pattern, "comment": comment}


_FLAGS = "acknowledged again authenticated banned exact malware opted_in_only replace spf_pass"
_NUMBERS = "amount expect_claims expect_revision first limit look_at number position priority revision second"
_TEXTS = "action author category comment consumer helo item message_id name reason reference source subject text"
VALUES: dict[str, list[Any]] = {
    **{name: [False, True] for name in _FLAGS.split()},
    **{name: [0, 1, 1, 1, 2, 5, -1, 2**40] for name in _NUMBERS.split()},
    **{name: ["anna", "ben"] for name in _TEXTS.split()},
    **{name: [None] for name in ("before", "bound", "selection")},
    **{name: [3600.0] for name in ("claim", "lifetime", "ttl")},
    **{name: [""] for name in ("after", "cursor", "previous")},
    **dict.fromkeys(["address", "pattern", "recipient", "sender"], ADDRESSES),
    **{
        name: ["text", 1, None, EIGHT_BIT, [1, {"a": 2.5}], {"a": ODD_TEXTS}]
        for name in ("default", "payload", "value")
    },
    **{f"{each} after": [0, 1] for each in ("notifications.list", "greylist.lists.changes", "greylist.records.acts")},
    "client": ["192.0.2.7", "2001:db8::7"],
    "client_name": ["mx.example.net", "unknown"],
    "conditions": [[], [["a/b", "revision", 0]], [("a/b", "value", "text")]],
    "config changes": [[["set", "a/b", 1], ("set", "a/c", b"\xff")], [["delete", "a/c"]], [], [["set", "\udcfc", 1]]],
    "config.local key": ["local/a", "local/b"],
    "consistency": ["local", "linearizable", 30.0],
    "deadline": [30.0],
    "digest": [hashlib.sha256(BODY).digest()],
    "effect": ["allow", "greylist"],
    "entries": [[], *([_entry(each)] for each in ADDRESSES), *([_entry("a@b.example", each)] for each in ODD_TEXTS)],
    "envelope": [_envelope("anna@example.net"), _envelope(EIGHT_BIT)],
    "greylist changes": [{"delay": 3000}, {"exempt_providers": False}, {"\udcfc": 1}, {"text": "\udcfc"}],
    "greylist.check sender": [*ADDRESSES, EIGHT_BIT],
    "greylist.check_many mails": [[Mail("192.0.2.9", None, each, "ben@example.org", None)] for each in ODD_TEXTS],
    "greylist.lists changes": [[]],
    "id": IDS,
    "ids": [[], IDS[:1], IDS[1:3], ODD_TEXTS[-1:]],
    "instance": ["4ab1.6", "4ab1.7"],
    "key": ["a/b", "a/c", "d"],
    "kind": ["sender"],
    "mails": [[], [(EIGHT_BIT, "a@b.example")], [(f"user{n}@example.org", "a@b.example") for n in range(120)]],
    "message": [BODY],
    "moment": [0.0, 4e9, -1.0],
    "node": ["mx0", "mx9"],
    "part": [["allow", "sender", ["dora@example.net"], [""]]],
    "prefix": ["", "a/", "local/"],
    "quarantine changes": [{"retention": "10d"}, {"when_full": "\udcfc"}, {"\udcfc": 1}, {}],
    "rows": [[]],
    "severity": ["info", "error"],
    "since": [0.0],
    "size": [len(BODY)],
    "version": IDS,
    "wait": [0.0],
    "why": [None, ["a file", "anna", ""], ["a file", "\udcfc", ""]],
}
"""The usual values of each parameter. A key may begin with the first words of the calls that it is for."""


def _around(*sizes: int) -> list[str]:
    """Return texts on both sides of each limit, whether or not it counts the five bytes that msgpack adds."""
    return ["x" * (size + more) for size in sizes for more in (-5, 1)]


def _largest_changes(count: int) -> list[list[Any]]:
    size = config_limits.CONFIG_VALUE_BYTES - 5
    return [["set", f"large/{number}", bytes([count, number]).ljust(size)] for number in range(count)]


EDGES: dict[str, list[Any]] = {
    "config changes": [
        *map(_largest_changes, (3, 4, 5)),
        *([["set", f"many/{n}", n] for n in range(config_limits.TRANSACTION_KEYS + more)] for more in (0, 1)),
    ],
    "config value": [
        *_around(config_limits.CONFIG_INLINE_BYTES, config_limits.CONFIG_VALUE_BYTES),
        *([0] * (config_limits.CONFIG_VALUE_ITEMS + more) for more in (-1, 1)),
    ],
    "default": [SENTINEL],
    "greylist.check_many mails": [[Mail("192.0.2.9", None, "", "ben@example.org", helo=EIGHT_BIT)]],  # type: ignore[call-overload]
    "helo": [b"mx.example.net", EIGHT_BIT, None],
    "item": _around(limits.RESULT_BYTES, limits.OPERATION_BYTES),
    "key": _around(limits.NAME_BYTES, limits.KEY_BYTES),
    "maillog subject": [HEADER, EIGHT_BIT, None, 17, ("a", "b"), "x" * 3 * limits.FRAME_BYTES],
    "notes value": _around(limits.RESULT_BYTES, limits.OBJECT_ROW_BYTES),
    "notifications text": _around(NOTIFICATION_TEXT_BYTES),
    "payload": _around(limits.RESULT_BYTES, limits.OPERATION_BYTES),
}
"""Values at the limits of size, and of types that msgpack cannot carry unchanged. The keys are as in `VALUES`."""
_ALWAYS_GIVEN = ("author", "deadline", "id", "lifetime", "wait")
_KEYWORDS = ("client", "recipient", "sender")
"""These are tried where a method takes any keywords."""


class Step(NamedTuple):
    """One call."""

    path: str
    arguments: dict[str, Any]

    def method(self, parts: Any, prefix: str = "") -> Any:
        """Return the method among `parts_of` a host, or with the prefix "a" its async variant or None."""
        owner, _, name = self.path.rpartition(".")
        return method_or_internal(attrgetter(owner)(parts), prefix + name)


def parts_of(host: Any) -> SimpleNamespace:
    """Return the APIs of a node or a worker, and handles at it."""
    apis = {name: getattr(host, name) for name in "config greylist lease maillog notifications quarantine".split()}
    return SimpleNamespace(**apis, **{kind.name: kind(host, deadline=30) for kind in (Runs, Notes, Jobs)})


def paths() -> list[str]:
    """Return the paths of the methods through which a program makes the calls that workers may make."""
    names = [name for name, call in CALLS.items() if call.workers and name not in LEFT_OUT]
    return sorted(path for name in names for path in REACHED_THROUGH.get(name, [name]))


def is_closed_to_workers(path: str) -> bool:
    """Return True if a worker may not call the method with this path."""
    made_with = {"logs": "logs.lines", "maillog.read": "logs.lines", "files.read": "files.get"}
    call = CALLS.get(made_with.get(path, path))
    return call is not None and not call.workers


def random_step(random: Random, path: str, parts: Any) -> Step:
    """Return a call with the arguments that it needs and some others. One text in six is odd."""
    names = []
    for name, each in _parameters(path, parts).items():
        if each.kind is each.VAR_KEYWORD:
            names.append(random.choice(_KEYWORDS))
        elif each.default is each.empty or name in _ALWAYS_GIVEN or random.random() < 0.3:
            names.append(name)
    arguments = {name: _random_value(random, path, name) for name in names}
    if arguments.get("author") == "":  # A worker's user is then the author.
        arguments["author"] = "anna"
    return Step(path, arguments)


def edge_steps(parts: Any) -> Iterator[Step]:
    """Yield a call for each value of `EDGES` and each method that has its parameter. The other arguments are usual."""
    for path in paths():
        parameters = _parameters(path, parts)
        usual = {
            name: usual_value(path, name)
            for name, each in parameters.items()
            if each.kind is not each.VAR_KEYWORD and (each.default is each.empty or name in _ALWAYS_GIVEN)
        }
        for name in parameters:
            for value in _values_in(EDGES, path, name):
                yield Step(path, {**usual, name: value})


def usual_arguments(path: str, parts: Any) -> dict[str, Any]:
    """Return a valid value for each named parameter of a call."""
    parameters = _parameters(path, parts).values()
    return {each.name: usual_value(path, each.name) for each in parameters if each.kind is not each.VAR_KEYWORD}


def usual_value(path: str, name: str) -> Any:
    """Return a valid value for a parameter of a call."""
    return _values_in(VALUES, path, name)[0]


def _parameters(path: str, parts: Any) -> dict[str, inspect.Parameter]:
    method = Step(path, {}).method(parts)
    function = method._method.function if hasattr(method, "_method") else method
    return {name: each for name, each in inspect.signature(function).parameters.items() if name != "self"}


def _values_in(table: dict[str, list[Any]], path: str, name: str) -> list[Any]:
    words = path.split(".")
    keys = [f"{'.'.join(words[:count])} {name}".strip() for count in range(len(words), -1, -1)]
    return next((table[key] for key in keys if key in table), [])


def _random_value(random: Random, path: str, name: str) -> Any:
    values = _values_in(VALUES, path, name)
    assert values, f"add values for the parameter {name} of {path} to VALUES"
    value = random.choice(values)
    return random.choice(ODD_TEXTS) if isinstance(value, str) and random.random() < 1 / 6 else value
