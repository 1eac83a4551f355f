"""The product works with other libraries and Pythons than those of .venv, and without the C extension.

No nested pytest selects the tests of this file.
"""

from __future__ import annotations

import pytest

from tests.long.versions.pythons import OBJECT_TESTS, PYTHONS
from tests.support.helpers import SEED
from tests.support.modules import run_module

pytestmark = pytest.mark.nightly(part="versions")

GREYLIST_TESTS = ["tests/mail/greylist", "tests/mail/policy", "tests/storage/test_runs.py"]


@pytest.mark.parametrize("end", ["oldest", "newest"])
def test_libraries_work_at_each_end_of_their_ranges(end):
    run_module("tests.long.versions", end, SEED=SEED)


@pytest.mark.parametrize("version", PYTHONS)
def test_quick_tests_pass_on_each_python(version):
    run_module("tests.long.versions", version, SEED=SEED)


def test_replicated_objects_pass_all_their_tests_on_the_newest_python():
    run_module("tests.long.versions", PYTHONS[-1], *OBJECT_TESTS, "-m", "nightly or not nightly", SEED=SEED)


def test_calls_survive_interrupts_on_the_newest_python():
    run_module("tests.long.versions", PYTHONS[-1], "tests/library/test_host_process.py", "-k", "interrupts", SEED=SEED)


def test_greylist_works_without_the_c_extension():
    run_module("pytest", "-q", *GREYLIST_TESTS, "-m", "nightly or not nightly", SEED=SEED, RAFTCLUSTER_EXTENSION="off")
