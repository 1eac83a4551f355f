"""Replays the saved fuzz inputs, and checks that the fuzz targets detect injected defects."""

import importlib
import logging
import os
import subprocess
import sys
import tracemalloc
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from raftcluster.consensus import messages
from raftcluster.mail.policy.protocol import Parser
from tests.long.fuzz import bounds, corpus
from tests.long.fuzz.commands import Node

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def quiet() -> Iterator[None]:
    """Suppress the log output that hostile input causes."""
    logging.disable(logging.CRITICAL)
    yield
    logging.disable(logging.NOTSET)


def surface(name: str) -> Callable[[bytes], object]:
    """Return the fuzz target of this name."""
    run: Callable[[bytes], object] = importlib.import_module(f"tests.long.fuzz.surfaces.{name}").run
    return run


# Each push replays the inputs for the control socket, because a new call needs a method of the fake node.
@pytest.mark.parametrize(
    "name", [pytest.param(name, marks=() if name == "control" else pytest.mark.nightly) for name in corpus.SURFACES]
)
def test_fuzz_corpus_runs_within_resource_limits(name: str) -> None:
    run, inputs = surface(name), corpus.inputs(name)
    assert len(corpus.kept(name)) > 5
    run(inputs[0])  # Warm up, so that imports and caches do not count toward an input's cost.
    tracemalloc.start()
    try:
        for data in inputs:
            tracemalloc.reset_peak()
            before = tracemalloc.get_traced_memory()[0]
            bounds.counted(run, data)
            peak = tracemalloc.get_traced_memory()[1] - before
            assert peak < bounds.MEMORY_BYTES + bounds.MEMORY_PER_BYTE * len(data), data.hex()
    finally:
        tracemalloc.stop()


def test_corpus_files_stay_within_the_size_limit() -> None:
    files = [file for name in corpus.SURFACES for file in corpus.kept(name)]
    assert all(file.stat().st_size <= corpus.FILE_BYTES for file in files)
    assert {folder.name for folder in corpus.CORPUS.iterdir()} == set(corpus.SURFACES)


def test_state_machines_do_not_depend_on_the_hash_seed() -> None:
    """Run the same commands in two processes with different hash seeds."""
    command = [sys.executable, "-m", "tests.long.fuzz.corpus"]
    told = [
        subprocess.run(command, check=True, capture_output=True, env={**os.environ, "PYTHONHASHSEED": seed}).stdout
        for seed in ("1", "2")
    ]
    assert told[0] == told[1]
    assert len(told[0].splitlines()) > 50


def endless(data: bytes) -> None:
    while True:
        len(data)


def test_fuzzer_detects_an_infinite_loop() -> None:
    with pytest.raises(bounds.CallLimitExceeded, match="more than"):
        bounds.counted(endless, b"x")
    assert bounds.counted(bytes.hex, b"x") < 10


def broken_check(message: Any, term: int) -> str:
    return str(message.get("type")) if isinstance(message, dict) else ""


def forgetful(self: Node) -> None:
    """A restart that loses what was written behind."""
    self.disk.tables.pop("config.values", None)
    opened(self)


opened = Node.open


DEFECTS: dict[str, tuple[str, object, str, object]] = {
    "messages that nobody checks": ("messages", messages, "check", broken_check),
    "requests of any length": ("policy", Parser, "_bound", lambda self, size: None),
    "a node that differs after its restart": ("config", Node, "open", forgetful),
}


@pytest.mark.parametrize("name", DEFECTS)
def test_corpus_detects_an_injected_defect(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    surface_name, owner, attribute, broken = DEFECTS[name]
    run = surface(surface_name)
    monkeypatch.setattr(owner, attribute, broken)
    found = 0
    for data in [*corpus.inputs(surface_name), b"\x00" + b"x" * 70_000]:
        try:
            run(data)
        except Exception:  # noqa: BLE001 - whatever it meets is the finding
            found += 1
    assert found
