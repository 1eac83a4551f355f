"""The product works with other libraries and Pythons than those of .venv, and without the C extension.

Each nested pytest is given files or folders that do not include this file.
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
def test_replicated_objects_work_on_each_python(version):
    # The newest Python is the most likely to differ, so it gets all the tests. The others get the quick ones.
    markers = "nightly or not nightly" if version == PYTHONS[-1] else "not slow and not nightly"
    run_module("tests.long.versions", version, *OBJECT_TESTS, "-m", markers, SEED=SEED)


def test_greylist_works_without_the_c_extension():
    run_module("pytest", "-q", *GREYLIST_TESTS, "-m", "nightly or not nightly", SEED=SEED, RAFTCLUSTER_EXTENSION="off")
