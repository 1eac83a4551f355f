"""Finds the commands that a changed file affects, and their tests, from the command table and the modules of `cli/`."""

from __future__ import annotations

import re
from collections.abc import Mapping
from functools import cache
from pathlib import Path

import raftcluster
from raftcluster.cli.command_table import SECTIONS
from tests.support.checkout import ROOT, module_name

MODULES = {command: module for section in SECTIONS.values() for command, module in section.items()}
"""The module of `cli/` that defines each top-level command."""


def affected_commands(file: Path) -> set[str]:
    """Return the commands that use a file of the library, or after which it or one of its folders is named.

    The names find the node's side of a command, which the command reaches through a socket rather than an import.
    """
    module = module_name(str(file.with_suffix(".py")))
    return {
        command
        for command, defining in MODULES.items()
        if module in _modules_used(defining) or any(part.startswith(command) for part in file.parts)
    }


def command_tests(command: str, tests: Mapping[Path, str]) -> set[Path]:
    """Return the files in tests/cli that are named after a command, import its module, or have it as an argument."""
    usage = re.compile(rf'raftcluster\.cli\.{MODULES[command]}\b|(?:[(\s]|[(\s]\[)"{command}(?:"[,)\]]| --)')
    in_cli = (test for test in tests if test.is_relative_to("tests/cli") and "mark.root" not in tests[test])
    return {test for test in in_cli if command in test.stem or usage.search(tests[test])}


@cache
def _modules_used(name: str) -> frozenset[str]:
    """Return a module of `cli/`, its helpers such as `status_screen` for `status`, and the modules that these use."""
    used = set()
    for file in [ROOT / f"cli/{name}.py", *ROOT.glob(f"cli/{name}_*.py")]:
        text = file.read_text()
        used.add(f"raftcluster.cli.{file.stem}")
        for package, names in re.findall(r"from (raftcluster\S*) import (\([^)]*|.*)", text):
            used |= {package, *(f"{package}.{each}" for each in re.findall(r"\w+", names))}
        for public in set(re.findall(r"\braftcluster\.(\w+)", text)) & set(raftcluster.__all__):
            used.add(getattr(getattr(raftcluster, public), "__module__", "raftcluster"))
    return frozenset(used)
