"""Programs written against a release find every name, parameter, field, command and option that they use."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from tests.released.documented import undocumented_additions
from tests.released.releases import NEWEST, RELEASES
from tests.released.surface import Surface, recorded, surface

pytestmark = pytest.mark.slow


def differences(old: Surface, new: Surface) -> list[str]:
    """One line for each thing that a program could use and cannot use any more, or not in the same way."""
    found = [f"{name}: removed" for name in old.keys() - new.keys()]
    for name in old.keys() & new.keys():
        then, now = old[name] or {}, new[name] or {}
        found += [f"{name}: {problem}" for problem in _incompatible(then, now)]
    for name, about in new.items():
        if name not in old and "required" in (about or {}).get("use", ()) and name.rpartition(" ")[0] in old:
            found.append(f"{name}: is new and must be given")
    return sorted(found)


def _incompatible(then: dict[str, Any], now: dict[str, Any]) -> Iterator[str]:
    for kind in ("call", "await", "members", "bases", "value", "use", "arguments"):
        if kind in then and kind not in now:
            yield f"has no {kind} any more"
            return
    for kind in ("members", "bases", "choices"):
        if missing := sorted(set(then.get(kind, ())) - set(now.get(kind, then.get(kind, ())))):
            yield f"{kind} without {', '.join(missing)}"
    if "value" in then and then["value"] != now["value"]:
        yield f"was {then['value']!r}, is {now['value']!r}"
    if "arguments" in then and then["arguments"] != now["arguments"][: len(then["arguments"])]:
        yield f"arguments were {then['arguments']}, are {now['arguments']}"
    if "use" in then:
        lost, added = set(then["use"]) - set(now["use"]), set(now["use"]) - set(then["use"])
        if (lost - {"required"}) or (added - {"repeatable"}):
            yield f"was {then['use']}, is {now['use']}"
    for kind in ("call", "await"):
        if kind in then:
            yield from _calls(then[kind], now[kind])


def _calls(then: list[str], now: list[str]) -> Iterator[str]:
    """Reasons why a call that was right is not right any more."""
    old, new = _parameters(then), _parameters(now)
    for name, (place, default) in old.items():
        if name not in new:
            yield f"has no parameter {name} any more"
            continue
        its_place, its_default = new[name]
        if place is not None and its_place != place:
            yield f"{name} is at another place"
        if default is not None and its_default != default:
            yield f"{name}={default} by default, and now {its_default or 'it must be given'}"
    yield from (f"needs {name}" for name in new.keys() - old.keys() if new[name][1] is None and name[0] != "*")


def _parameters(words: list[str]) -> dict[str, tuple[int | None, str | None]]:
    """Name -> place, unless it must be named, and default."""
    found: dict[str, tuple[int | None, str | None]] = {}
    place: int | None = 0
    for word in words:
        if word == "/":
            continue
        name, equals, default = word.partition("=")
        if word[0] == "*":
            place = None
        if word != "*":
            found[name] = (place, default if equals else None)
        place = None if place is None else place + 1
    return found


CORRECTED = {
    "0.1.0": [
        "raftcluster.Node.__init__: features=... by default, and now None",  # Both mean that none are named.
        "raftcluster.Worker.__init__: patience=10.0 by default, and now None",
        "raftcluster.Worker.__init__: timeout=120.0 by default, and now None",
    ]
}
"""Under the worker's defaults a call took longer than its deadline. Now both are as long as that."""


@pytest.fixture(scope="module")
def present() -> Surface:
    return surface()


@pytest.mark.parametrize("release", RELEASES)
def test_public_api_is_compatible_with_each_release(release: str, present: Surface) -> None:
    released = recorded(release)
    assert len(released) > 1000
    assert differences(released, present) == CORRECTED.get(release, [])


def test_every_new_public_name_is_documented(present: Surface) -> None:
    assert list(undocumented_additions(recorded(NEWEST), present)) == [], (
        "The next release would freeze these names. Begin each with an underscore, describe it in the manual, or "
        "enter it in UNDOCUMENTED of tests/released/surface.py if only the library uses it."
    )


@pytest.mark.parametrize(
    ("added", "found"),
    [
        ({"node.greylist.lists.speak": None}, ["node.greylist.lists.speak"]),
        ({"node.greylist.lists.check": None}, ["node.greylist.lists.check"]),
        ({"node.greylist.check()": {"members": ["action", "unheard_of"]}}, ["node.greylist.check().unheard_of"]),
        ({"node.greylist.lists.add": None, "worker.greylist.acheck": None, "raftcluster.Verdict.action": None}, []),
        ({"raftcluster.status.OverviewRow.trails_by": None}, []),  # It is described in the base class.
        ({"raftcluster.status.MemberRow.rates": None}, ["raftcluster.status.MemberRow.rates"]),
    ],
)
def test_undocumented_public_name_is_detected(added: Surface, found: list[str]) -> None:
    assert list(undocumented_additions({}, added)) == found


CALL = {"f": {"call": ["a", "b=1", "*", "c=None"]}}
OPTION = {"run": {"arguments": ["file"]}, "run --to": {"use": [], "choices": ["x", "y"]}}


@pytest.mark.parametrize(
    ("old", "new", "problem"),
    [
        (CALL, {}, "f: removed"),
        (CALL, {"f": {"await": ["a", "b=1", "*", "c=None"]}}, "f: has no call any more"),
        (CALL, {"f": {"call": ["a", "b=1"]}}, "f: has no parameter c any more"),
        (CALL, {"f": {"call": ["b=1", "a=2", "*", "c=None"]}}, "f: a is at another place"),
        (CALL, {"f": {"call": ["a", "b", "*", "c=None"]}}, "f: b=1 by default, and now it must be given"),
        (CALL, {"f": {"call": ["a", "b=1", "*", "c=None", "d"]}}, "f: needs d"),
        ({"e": {"value": "full"}}, {"e": {"value": "disk-full"}}, "e: was 'full', is 'disk-full'"),
        ({"E": {"bases": ["E", "Rejected"]}}, {"E": {"bases": ["E"]}}, "E: bases without Rejected"),
        ({"f()": {"members": ["x", "y"]}}, {"f()": {"members": ["y", "z"]}}, "f(): members without x"),
        (OPTION, OPTION | {"run --to": {"use": [], "choices": ["x"]}}, "run --to: choices without y"),
        (OPTION, OPTION | {"run --to": {"use": ["flag"]}}, "run --to: was [], is ['flag']"),
        (OPTION, OPTION | {"run --by": {"use": ["required"]}}, "run --by: is new and must be given"),
        (OPTION, OPTION | {"run": {"arguments": []}}, "run: arguments were ['file'], are []"),
    ],
)
def test_breaking_api_change_is_detected(old: Surface, new: Surface, problem: str) -> None:
    assert problem in differences(old, new)


def test_api_additions_are_not_reported_as_breaking() -> None:
    new = {"f": {"call": ["a", "b=1", "d=0", "*", "c=None", "e=2"]}, "g": None, "run --by": {"use": ["flag"]}}
    assert differences(CALL | OPTION, new | OPTION) == []
