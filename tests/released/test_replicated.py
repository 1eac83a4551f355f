"""This version applies a log as each release does.

All that it adds is declared, and stays hidden until its feature is enabled.
"""

import ast
import re
import subprocess
import sys
from collections.abc import Iterator
from functools import partial
from typing import Any

import pytest

from raftcluster.codec import pack, unpack
from raftcluster.consensus import messages, operations
from raftcluster.membership.state.audit_trail import ATTRIBUTED, attributed
from raftcluster.membership.state.features import LIBRARY_PREFIX, checked
from tests.long.fuzz.surfaces.cluster import GENESIS
from tests.released import objects, replicated
from tests.released.object_logs import with_objects
from tests.released.releases import NEWEST, RELEASES, having
from tests.released.replay import FIRST_INDEX, Recording, load, replay
from tests.released.replicated import Inventory, differences, new_branches
from tests.support import checkout
from tests.support.program import ADDITIONS, FEATURE_OF, FEATURES, all_machines

GUIDE = 'See "Changing what is replicated" and "Changing the wire" in docs/contributing/compatibility.md.'
ORIGIN = ["anna", "mx1", "reason"]


def commands(entry: bytes) -> list[list[Any]]:
    decoded = map(operations.decode_operation, operations.entry_operations(entry))
    return [each.commands for each in decoded if each is not None]


def outcomes(recording: Recording) -> Iterator[tuple[Any, operations.Result]]:
    for entry, packed in zip(recording.entries, recording.results, strict=True):
        for operation, results in zip(commands(entry), unpack(packed), strict=True):
            yield from zip(operation, results, strict=False)  # a repeated id has the results of its first use


def assert_same_outcome(released: Recording, present: Recording) -> None:
    for n, entry in enumerate(released.entries):
        assert present.results[n] == released.results[n], (
            f"{commands(entry)!a:.999}\ngave {unpack(released.results[n])}\ngives {unpack(present.results[n])}\n{GUIDE}"
        )
        assert present.checksums[n] == released.checksums[n], f"other rows after {commands(entry)!a:.999}\n{GUIDE}"
    assert present.digests == released.digests, GUIDE


def with_logs(name: str) -> list[tuple[str, str]]:
    """Return each release together with each state machine of which its file of this name has a log."""
    return sorted({(release, each.machine) for release in having(name) for each in load(release, name)})


@pytest.mark.slow
def test_every_released_state_machine_has_a_recorded_command_log() -> None:
    built_in = {
        name.removesuffix(" schema") for name in replicated.read(NEWEST).names if re.fullmatch(r"\w+ schema", name)
    }
    assert {machine for _, machine in with_logs("logs.msgpack.xz")} == built_in
    assert {machine for _, machine in with_logs("objects.msgpack.xz")} == {
        each.name for each in objects.machines(NEWEST)
    }


@pytest.mark.slow
@pytest.mark.parametrize(("release", "machine"), with_logs("logs.msgpack.xz"))
def test_replaying_logs_from_past_releases_reproduces_results_and_tables(release: str, machine: str) -> None:
    own = [each for each in load(release) if each.machine == machine]
    assert own
    for released in own:
        assert_same_outcome(released, replay(all_machines, machine, released.entries))


@pytest.mark.slow
@pytest.mark.parametrize(("release", "machine"), with_logs("objects.msgpack.xz"))
def test_object_logs_from_past_releases_replay_identically(release: str, machine: str) -> None:
    own = [each for each in load(release, "objects.msgpack.xz") if each.machine == machine]
    assert own
    for released in own:
        assert_same_outcome(released, replay(partial(with_objects, release), machine, released.entries))


@pytest.mark.slow
def test_recorded_logs_cover_every_released_command() -> None:
    seen = set()
    for recording in [each for release in RELEASES for each in load(release)]:
        for command, result in outcomes(recording):
            inner = command[-1] if isinstance(command, list) and command[:1] == [ATTRIBUTED] else command
            if isinstance(inner, list) and inner:
                seen.add((f"{recording.machine} command {inner[0]}", result[0]))
    verbs = [name for name in replicated.read(NEWEST).names if " command " in name]
    assert {(verb, kind) for verb in verbs for kind in (operations.DONE, operations.REJECTED)} - seen == set()


@pytest.mark.slow
def test_state_machine_behavior_has_no_undeclared_changes() -> None:
    command = [sys.executable, "-m", "tests.released.replicated", "--compare"]
    if found := subprocess.check_output(command, cwd=checkout.ROOT, text=True):
        pytest.fail(found + GUIDE, pytrace=False)


@pytest.mark.slow
def test_feature_declarations_contain_no_unknown_names() -> None:
    assert checked(FEATURES) == sorted(ADDITIONS)
    assert all(name.startswith(LIBRARY_PREFIX) for name in ADDITIONS)
    assert sum(map(len, ADDITIONS.values())) == len(FEATURE_OF), "an addition has one feature"
    declared = {*FEATURE_OF, *(f"message {kind}" for kind in messages.ADDED)}
    assert {name for name in declared if " rule " not in name} - replicated.names().keys() == set()


def test_compatibility_check_suggests_a_fix_for_each_kind_of_change() -> None:
    released = Inventory({"message term": "term", "lease table a": ""}, {"SWEEP": "1"}, ["is full"])
    names = {"message term": "term [more]", "message ping": "", "lists kind x": "", "cluster command product": ""}
    present = Inventory(names | {"feature raftcluster.next": ""}, {"SWEEP": "2", "OTHER": "3"}, [])
    found = [*differences(released, present), *new_branches({}, {"decide": ["return 0"]})]
    remedies = [
        'add "lists kind x"',
        "add it to ADDED",
        "a new one beside",
        "keep it",
        "another constant",
        "keep its text",
        "ask the gate",
    ]
    assert all(remedy in text for remedy, text in zip(remedies, found, strict=True))


@pytest.mark.parametrize(
    ("constants", "is_reported"),
    [
        ({"mail.quarantine.machine._SWEEP": "1"}, False),
        ({"mail.quarantine.machine.SWEEP": "2"}, True),
        ({"limits.SWEEP_ROWS": "1"}, True),
        ({}, True),
    ],
)
def test_compatibility_check_detects_changed_or_removed_constants(constants: dict[str, str], is_reported: bool) -> None:
    found = list(differences(Inventory({}, {"limits.SWEEP": "1"}, []), Inventory({}, constants, [])))
    assert len(found) == is_reported


@pytest.mark.parametrize(
    ("source", "lines"),
    [
        ("if settings.stay_quiet:\n new()\nold()", {1, 3}),
        ("if kind != STAY_QUIET:\n return\nnew()", {1, 2}),
        ("match command:\n case ['stay-quiet']:\n  new()", {1, 2}),
    ],
)
def test_new_code_path_without_a_feature_flag_is_reported(source: str, lines: set[int]) -> None:
    assert list(replicated.unreached(ast.parse(source), lines, {"quiet"})) == ["new()"]
    assert list(replicated.unreached(ast.parse(source), lines, {"stay_quiet"})) == []


def last_result(*proposed: tuple[str, Any]) -> Any:
    """Apply these commands as one entry in a new single-member cluster, and return the last result."""
    numbered = enumerate([("cluster", GENESIS), *proposed])
    packed = [pack([machine, n.to_bytes(16), FIRST_INDEX, [command]]) for n, (machine, command) in numbered]
    entry = operations.REGULAR + operations.encode_entry(1_000, packed)
    return unpack(replay(all_machines, "cluster", [entry]).results[0])[-1][0]


USES = {
    "cluster command mark": ["mark"],
    "cluster command product": attributed(["product", "gateway"], *ORIGIN),
    "config command piece": ["piece", bytes(32), 10, 0, 0, b"x"],
    "config command set": ["set", "a", 1, *ORIGIN, None],
    "greylist command configure": ["configure", {"delay": 99}, "", "", None, "mx1"],
    "greylist setting training": ["settings", {"training": True}, "", "", None, "mx1"],
    "greylist choice on_unavailable local": ["settings", {"on_unavailable": "local"}, "", "", None, "mx1"],
    "greylist selection sender-domain": ["forget", {"sender-domain": "example.org"}, *ORIGIN],
    "lists command add": ["add", [["allow", "sender", "<>", "", None]], *ORIGIN, False],
    "lists kind client-name": ["add", [["allow", "client-name", "example.org", "", None]], *ORIGIN, False],
    "lists effect opt-in": ["add", [["opt-in", "recipient", "a@example.org", "", None]], *ORIGIN, False],
    "lease command release": ["release", "job", 1],
    "notifications command forget": ["forget", "pager"],
    "quarantine command discard": ["discard", bytes(16), "anna", "mx1"],
}


@pytest.mark.parametrize("addition", USES)
def test_state_machine_rejects_new_functionality_until_its_feature_flag_is_enabled(
    addition: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    machine, *_, name = addition.split()
    (features,) = (each.features for each in all_machines() if each.name == machine)
    monkeypatch.setitem(features.feature_of, addition, "raftcluster.next")
    word, nonsense = name.encode(), b"q" * len(name)
    unknown = pack(last_result((machine, unpack(pack(USES[addition]).replace(word, nonsense)))))
    assert word not in unknown, "a rejection does not list it"
    hidden = last_result((machine, USES[addition]))
    assert hidden[0] == operations.REJECTED
    assert hidden == unpack(unknown.replace(nonsense, word))
    report = ("cluster", ["report", "id-1", "mta/1", ["raftcluster.next"]])
    assert last_result(report, (machine, USES[addition]))[0] == operations.DONE


@pytest.mark.parametrize("changes", [{"text": "later"}, {"text": "%s %r"}, {"header": ""}])
def test_custom_greylist_messages_are_rejected_until_the_cluster_supports_them(changes: dict[str, str]) -> None:
    change = ("greylist", ["settings", changes, "", "", None, "mx1"])
    assert last_result(change)[0] == operations.REJECTED
    report = ("cluster", ["report", "id-1", "mta/1", ["raftcluster.greylist-free-texts"]])
    assert last_result(report, change)[0] == operations.DONE
