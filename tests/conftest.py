"""Settings for every test.

Hypothesis has two profiles: `default` for every run, and `fuzz` for `./run nightly fuzz`. A clock that a test has given
to the engine is taken back before the next test runs in the same process.
"""

import _socket
import gc
import getpass
import os
import socket
import time
from collections.abc import Generator, Iterator
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings

from raftcluster.consensus import pysyncobj_adapter

# By itself, pytest shows the values of a failed assertion only in test files. This must precede all imports of helpers.
pytest.register_assert_rewrite(
    *(f"tests.{folder.name}" for folder in Path(__file__).parent.iterdir() if folder.is_dir())
)

from tests.support import jitter  # noqa: E402
from tests.support.helpers import SEED  # noqa: E402

pytest_plugins = [
    "tests.support.alarm_codes",
    "tests.support.captured_logs",
    "tests.support.made_once",
    "tests.support.markers",
    "tests.support.real_nodes",
]

BUSY = (HealthCheck.too_slow,)  # a machine with other work is no finding, nor is a deadline that it made us miss
SEARCH = settings(deadline=None, suppress_health_check=BUSY, print_blob=True, derandomize=False)
settings.register_profile("default", SEARCH, derandomize=True, database=None)  # the same examples in every run
settings.register_profile("fuzz", SEARCH, max_examples=400)
settings.load_profile("default")

# Commands would record the developer behind root as the author of a change.
os.environ.pop("SUDO_USER", None)
os.getlogin = getpass.getuser

if "JITTER" in os.environ:
    jitter.install(int(os.environ["JITTER"]))


def pytest_report_header() -> str:
    return f"SEED={SEED}"


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Keep all that is imported out of the garbage collections, each of which would otherwise walk through it."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.enable()


def pytest_collectreport() -> None:
    """Repair `socket.inet_ntop`, which breaks when a test module imports PySyncObj itself."""
    socket.inet_ntop = _socket.inet_ntop


@pytest.fixture(autouse=True)
def engine_reads_the_clock() -> Iterator[None]:
    """Real nodes elect nobody while the engine reads a simulator's clock."""
    yield
    pysyncobj_adapter.use_clock(time.monotonic)
