"""Every promise in docs/background/guarantees.md has a row in tests/GUARANTEES.md, whose tests and commands exist."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from functools import cache

import pytest

from tests.chaos.faults import KINDS
from tests.simulation.profiles import PROFILES
from tests.simulation.simulation import LIGHT
from tests.support import checkout

PROMISES = checkout.ROOT / "docs" / "background" / "guarantees.md"
PROOFS = checkout.ROOT / "tests" / "GUARANTEES.md"
UNCHECKED = "not checked: "
"""Instead of a command, where nothing is promised."""


def commands(text: str) -> list[str]:
    """The tests and the commands of `./run` that a text has in backticks."""
    return [each for each in re.findall(r"`([^`]+)`", text) if re.match(r"tests/|\./run ", each)]


def rows(text: str) -> list[str]:
    """The first cells of all tables that begin with a claim; headings and rules are none."""
    lines = text.splitlines()
    return [line.split(" | ")[0].strip("| ") for line in lines if line.startswith("| ") and not line[2].isdigit()]


@cache
def tracked() -> set[str]:
    return {str(each) for each in checkout.files()}


@cache
def names_in(source: str) -> set[str]:
    return {
        each.name for each in ast.walk(ast.parse(source)) if isinstance(each, ast.FunctionDef | ast.AsyncFunctionDef)
    }


def made_up(command: str) -> Iterator[str]:
    """What of a command does not exist."""
    script = (checkout.ROOT / "run").read_text()
    if command.startswith("tests/"):
        path, _, name = command.partition("::")
        if path not in tracked():
            yield path
        elif name and name not in names_in((checkout.ROOT / path).read_text()):
            yield command
    elif command.startswith("./run "):
        verb, *options = re.findall(r"'[^']*'|\S+", command.removeprefix("./run "))
        if f"\n    {verb})" not in script:
            yield f"./run {verb}"
            return
        module = re.search(rf"\n    {verb}\)[^;]*?-m (tests[.\w]*) ", script)
        main = "" if module is None else (checkout.ROOT / module[1].replace(".", "/") / "__main__.py").read_text()
        yield from (option for option in options if option.startswith("--") and f'"{option}"' not in main)
        values = dict(zip(options, [each.strip("'") for each in options[1:]], strict=False))
        if values.get("--only", KINDS[0].name) not in {kind.name for kind in KINDS}:
            yield f"--only {values['--only']}"
        if values.get("--profile", "static") not in {*PROFILES, *LIGHT}:
            yield f"--profile {values['--profile']}"


def unchecked(text: str) -> Iterator[str]:
    """Rows of tables with the column "checked by" that name no command there and do not say that there is none."""
    checking = False
    for line in text.splitlines():
        cells = [cell.strip() for cell in line.strip("|").split(" | ")]
        if not line.startswith("|"):
            checking = False
        elif cells[-1] == "checked by":
            checking = True
        elif checking and not line.startswith("|---") and not commands(cells[-1]) and UNCHECKED not in cells[-1]:
            yield cells[0]


def test_every_command_exists() -> None:
    found = commands(PROOFS.read_text())
    assert len(found) > 60
    assert [what for command in found for what in made_up(command)] == []


def test_every_promise_has_a_row_that_names_what_checks_it() -> None:
    proofs = PROOFS.read_text()
    promised = rows(PROMISES.read_text())
    assert len(promised) > 40
    assert sorted(set(promised) - set(rows(proofs)) - {"voters"}) == []
    assert list(unchecked(proofs)) == []


@pytest.mark.parametrize(
    "command",
    [
        "tests/node/test_nothing.py",
        "tests/verification/test_verification.py::test_nothing",
        "./run nothing",
        "./run chaos --nothing",
        "./run chaos --only 'a good day'",
        "./run simulate --profile nothing",
    ],
)
def test_a_command_that_is_made_up_is_noticed(command: str) -> None:
    assert list(made_up(command))


def test_a_claim_without_a_command_is_noticed() -> None:
    table = "| a | checked by |\n|---|---|\n| claim | `./run test` |\n| wish | |\n| hope | not checked: none |\n"
    assert list(unchecked(table)) == ["wish"]
    assert list(unchecked("| a | b |\n|---|---|\n| wish | |\n")) == []
