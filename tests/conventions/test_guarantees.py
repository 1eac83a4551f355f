"""Every promise of the manual has a section in tests/GUARANTEES.md, whose tests and commands exist."""

import ast
import math
import re
from collections.abc import Iterator
from functools import cache

import pytest

from tests.chaos.faults import KINDS
from tests.simulation.__main__ import CI_SEEDS
from tests.simulation.profiles import PROFILES
from tests.simulation.samples import EACH_NIGHT
from tests.simulation.simulation import LIGHT
from tests.support import checkout

PAGES = [checkout.ROOT / "docs" / "background" / name for name in ("guarantees.md", "security.md")]
"""Each third-level heading of these pages is a promise."""
PROOFS = checkout.ROOT / "tests" / "GUARANTEES.md"
UNCHECKED = "Not checked: "
"""A section in which nothing is promised says this instead of naming a test."""


def commands(text: str) -> list[str]:
    """The tests and the commands of `./run` that a text has in backticks."""
    return [each for each in re.findall(r"`([^`\n]+)`", text) if re.match(r"tests/|\./run ", each)]


def sections(text: str) -> list[tuple[str, str]]:
    """Each third-level heading, with the text that follows it up to the next heading."""
    return re.findall(r"^### ([^\n]+)\n(.*?)(?=^#+ |\Z)", text, re.MULTILINE | re.DOTALL)


@cache
def tracked() -> set[str]:
    return {str(each) for each in checkout.files()}


@cache
def names_in(source: str) -> set[str]:
    return {
        each.name for each in ast.walk(ast.parse(source)) if isinstance(each, ast.FunctionDef | ast.AsyncFunctionDef)
    }


def made_up(command: str) -> Iterator[str]:
    """Yield the parts of a command that do not exist."""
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
        module = re.search(rf"\n    {verb}\)[^;]*?program \w+ (tests[.\w]*) ", script)
        main = "" if module is None else (checkout.ROOT / module[1].replace(".", "/") / "__main__.py").read_text()
        yield from (option for option in options if option.startswith("--") and f'"{option}"' not in main)
        values = dict(zip(options, [each.strip("'") for each in options[1:]], strict=False))
        if values.get("--only", KINDS[0].name) not in {kind.name for kind in KINDS}:
            yield f"--only {values['--only']}"
        if values.get("--profile", "static") not in {*PROFILES, *LIGHT}:
            yield f"--profile {values['--profile']}"


def unchecked(text: str) -> list[str]:
    """The headings of the sections that name no test or command, and do not say that there is none."""
    return [heading for heading, body in sections(text) if not commands(body) and UNCHECKED not in body]


@pytest.mark.slow
def test_documented_guarantees_refer_to_existing_tests() -> None:
    found = commands(PROOFS.read_text())
    assert len(found) > 60
    assert [what for command in found for what in made_up(command)] == []


def test_published_samples_are_those_that_are_taken() -> None:
    published = {}
    for line in re.findall(r"^\|.*seeds of .*", PROOFS.read_text(), re.MULTILINE):
        _, title, *sizes, _ = line.split("|")
        profiles = PROFILES if "each full profile" in title else re.findall(r"`(\w+)`", title)
        published |= dict.fromkeys(profiles, tuple(map(int, sizes)))
    assert published == {
        profile: (math.ceil(CI_SEEDS / len(group)), EACH_NIGHT[profile])
        for group in (PROFILES, LIGHT)
        for profile in group
    }


def test_each_count_in_a_command_is_that_of_a_nightly_test() -> None:
    nightly = {"chaos": "tests/chaos/test_runs.py", "simulate": "tests/simulation/test_fresh_seeds.py"}
    counted = re.findall(r"`\./run (chaos|simulate) [^`]*?(--\w+) ([\d:]+)", PROOFS.read_text())
    assert counted
    for verb, option, count in counted:
        assert re.search(rf'"{option}", {count}\b', (checkout.ROOT / nightly[verb]).read_text()), (verb, option, count)


def test_every_documented_guarantee_has_a_section_listing_its_tests() -> None:
    proofs = PROOFS.read_text()
    promised = [heading for page in PAGES for heading, _ in sections(page.read_text())]
    of_the_manual, _ = proofs.split("\n## Members and certificates\n")
    assert len(promised) > 60
    assert [heading for heading, _ in sections(of_the_manual)] == promised
    assert unchecked(proofs) == []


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
def test_docs_check_detects_a_nonexistent_command(command: str) -> None:
    assert list(made_up(command))


def test_guarantee_without_a_test_command_is_detected() -> None:
    text = "### Claim\n\n* `./run test`\n\n### Hope\n\nNot checked: none.\n\n### Wish\n\n## Other\n\n`./run test`\n"
    assert unchecked(text) == ["Wish"]
