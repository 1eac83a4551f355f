"""What the manual of the newest release shows still works, unless the changelog has an upgrade step for it."""

import re
from collections.abc import Iterator
from typing import Any, NamedTuple

import pytest

from tests.released.documented import undocumented_additions
from tests.released.releases import NEWEST
from tests.released.surface import Surface, recorded, surface
from tests.support.checkout import ROOT

pytestmark = pytest.mark.slow


class Break(NamedTuple):
    """Something that a program could use, and cannot use any more or not in the same way."""

    text: str
    subject: str
    """The name, parameter, field, option or choice that the upgrade step must mention."""


def breaks(old: Surface, new: Surface) -> list[Break]:
    """Compare two surfaces. A removed name or field stands for everything below it."""
    found = []
    lost = old.keys() - new.keys()
    for name in old.keys() & new.keys():
        then, now = old[name] or {}, new[name] or {}
        lost |= {f"{name}.{field}" for field in then.get("members", ()) if field not in now.get("members", ())}
        found += [Break(f"{name}: {text}", subject or _last_word(name)) for text, subject in _changes(then, now)]
    for name in lost:
        if lost.isdisjoint(name[: separator.start()] for separator in re.finditer(r"[.( ]", name)):
            found.append(Break(f"{name}: removed", _last_word(name)))
    for name, about in new.items():
        if name not in old and "required" in (about or {}).get("use", ()) and name.rpartition(" ")[0] in old:
            found.append(Break(f"{name}: is new and must be given", _last_word(name)))
    return sorted(found)


def without_step(found: list[Break], changelog: str) -> list[str]:
    """Return the breaks whose subject the changelog does not have in code quotes since the newest release."""
    unreleased = changelog[changelog.index("\n## ") : changelog.index(f"\n## {NEWEST} ")]
    named = {word for code in re.findall(r"`([^`]+)`", unreleased) for word in re.findall(r"[\w-]+", code)}
    return [each.text for each in found if each.subject not in named]


def _last_word(name: str) -> str:
    """Return the end of a name. A constructor or an operator goes by the name of its class."""
    return [word for word in re.findall(r"[\w-]+", name) if not word.startswith("__")][-1]


def _changes(then: dict[str, Any], now: dict[str, Any]) -> Iterator[tuple[str, str | None]]:
    """Yield each incompatible change of one entry, with the parameter, base class or choice that it concerns."""
    for kind in ("call", "await", "bases", "value", "use", "arguments"):
        if kind in then and kind not in now:
            yield f"has no {kind} any more", None
            return
    for kind in ("bases", "choices"):
        yield from (
            (f"{kind} without {each}", each) for each in then.get(kind, ()) if each not in now.get(kind, [each])
        )
    if "value" in then and then["value"] != now["value"]:
        yield f"was {then['value']!r}, is {now['value']!r}", None
    if "arguments" in then and then["arguments"] != now["arguments"][: len(then["arguments"])]:
        yield f"arguments were {then['arguments']}, are {now['arguments']}", None
    if "use" in then:
        lost, added = set(then["use"]) - set(now["use"]), set(now["use"]) - set(then["use"])
        if (lost - {"required"}) or (added - {"repeatable"}):
            yield f"was {then['use']}, is {now['use']}", None
    for kind in ("call", "await"):
        if kind in then:
            yield from ((text, name.lstrip("*")) for text, name in _calls(then[kind], now[kind]))


def _calls(then: list[str], now: list[str]) -> Iterator[tuple[str, str]]:
    """Yield each reason why a call that was right is not right any more, with its parameter."""
    old, new = _parameters(then), _parameters(now)
    for name, (place, default) in old.items():
        if name not in new:
            yield f"has no parameter {name} any more", name
            continue
        its_place, its_default = new[name]
        if place is not None and its_place != place:
            yield f"{name} is at another place", name
        if default is not None and default not in (its_default, f"{its_default}.0"):
            yield f"{name}={default} by default, and now {its_default or 'it must be given'}", name
    for name in new.keys() - old.keys():
        if new[name][1] is None and name[0] != "*":
            yield f"needs {name}", name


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


@pytest.fixture(scope="module")
def present() -> Surface:
    return surface()


def test_every_break_since_the_newest_release_has_an_upgrade_step(present: Surface) -> None:
    released = recorded()
    assert len(released) > 1000
    assert without_step(breaks(released, present), (ROOT / "CHANGELOG.md").read_text()) == [], (
        "Undo these changes, or name each in code quotes in a step of the changelog's unreleased section."
    )


def test_every_public_name_is_in_the_manual(present: Surface) -> None:
    assert list(undocumented_additions(recorded(), present)) == [], (
        "Describe each of these names in the manual, or begin it with an underscore."
    )


@pytest.mark.parametrize(
    ("added", "found"),
    [
        ({"node.greylist._indexer.speak": None}, ["node.greylist._indexer.speak"]),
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
        ({"f()": {"members": ["x", "y"]}}, {"f()": {"members": ["y", "z"]}}, "f().x: removed"),
        (OPTION, OPTION | {"run --to": {"use": [], "choices": ["x"]}}, "run --to: choices without y"),
        (OPTION, OPTION | {"run --to": {"use": ["flag"]}}, "run --to: was [], is ['flag']"),
        (OPTION, OPTION | {"run --by": {"use": ["required"]}}, "run --by: is new and must be given"),
        (OPTION, OPTION | {"run": {"arguments": []}}, "run: arguments were ['file'], are []"),
    ],
)
def test_breaking_api_change_is_detected(old: Surface, new: Surface, problem: str) -> None:
    assert problem in [each.text for each in breaks(old, new)]


def test_api_additions_are_not_reported_as_breaking() -> None:
    new = {"f": {"call": ["a", "b=1", "d=0", "*", "c=None", "e=2"]}, "g": None, "run --by": {"use": ["flag"]}}
    assert breaks(CALL | OPTION, new | OPTION) == []


@pytest.mark.parametrize(
    ("unreleased", "silent"),
    [
        ("Drop `f(c=...)` and `run --to`, and replace `Old`.", []),
        ("Drop `c` and `--to`, and replace Old.", ["Old: removed"]),
        (
            "Drop `f(cc=...)` and `run --to-all`, and replace `Old`.",
            ["f: has no parameter c any more", "run --to: removed"],
        ),
    ],
)
def test_break_passes_only_if_the_unreleased_section_names_it(unreleased: str, silent: list[str]) -> None:
    old = CALL | OPTION | {"Old": None, "Old.method": None, "Old.method()": {"members": ["field"]}}
    new = {"f": {"call": ["a", "b=1"]}, "run": OPTION["run"]}
    changelog = (
        f"# Changelog\n`Old`\n## 99.0.0 (not yet released)\n{unreleased}\n## {NEWEST} (a date)\n`Old` `c` `--to`"
    )
    assert without_step(breaks(old, new), changelog) == silent
