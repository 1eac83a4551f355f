"""Keeps a plain `pytest` safe and short: tests that are marked `root` or `long` run only when they are asked for.

They are still collected, so that a file which can no longer be imported fails the next run.
"""

from __future__ import annotations

import os
import re
from pathlib import Path

import pytest

NEEDS_ROOT = Path(__file__).parents[1] / "e2e"


def pytest_report_header() -> str:
    return "Tests marked root or long are deselected, unless you name their file, or their markers with -m."


def pytest_itemcollected(item: pytest.Item) -> None:
    """Derive markers from the file's path, so that a new file cannot omit them."""
    if item.path.is_relative_to(NEEDS_ROOT):
        item.add_marker("root")
    if not item.path.name.startswith("test_"):
        item.add_marker("long")


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    # Like pytest, `abspath` follows no links.
    named = {Path(os.path.abspath(argument.partition("::")[0])) for argument in config.args}
    unwanted = {"root", "long"} - set(re.findall(r"\w+", config.option.markexpr))
    # All tests in tests/e2e need root, so naming that folder, or one in it, asks for the marker `root`.
    folders = [path for path in named if path.is_relative_to(NEEDS_ROOT)]
    selected = []
    deselected = []
    for item in items:
        obstacles = unwanted & {marker.name for marker in item.iter_markers()}
        if "root" in obstacles and any(map(item.path.is_relative_to, folders)):
            obstacles.remove("root")
        if item.path in named or not obstacles:
            selected.append(item)
        else:
            deselected.append(item)
    config.hook.pytest_deselected(items=deselected)
    items[:] = selected
