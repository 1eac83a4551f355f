"""The product works with the newest libraries, on the oldest Python, and without the C extension.

No nested pytest selects the tests of this file.
"""

import subprocess
import sys
import tomllib

import pytest

from tests.support.checkout import ROOT
from tests.support.helpers import SEED
from tests.support.modules import run_module

pytestmark = pytest.mark.nightly(part="versions")

ALL = ["-m", "nightly or not nightly"]
GREYLIST_TESTS = ["tests/mail/greylist", "tests/mail/policy", "tests/storage/test_runs.py"]


def test_quick_tests_pass_with_libraries_that_are_newer_than_the_pins(tmp_path):
    libraries = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["dependencies"]
    subprocess.run([sys.executable, "-m", "pip", "install", "-qq", "--target", tmp_path, *libraries], check=True)
    run_module("pytest", "-q", "-n", "auto", SEED=SEED, PYTHONPATH=tmp_path)


def test_quick_tests_pass_with_the_c_extension_on_the_oldest_python():
    subprocess.run([ROOT / "run", "test", "oldest"], check=True)


def test_replicated_objects_pass_all_their_tests_on_the_oldest_python():
    """They read annotations, whose rules differ between versions of Python."""
    subprocess.run([ROOT / "run", "test", "oldest", "tests/objects", "tests/testing", *ALL], check=True)


def test_greylist_works_without_the_c_extension():
    run_module("pytest", "-q", *GREYLIST_TESTS, *ALL, SEED=SEED, RAFTCLUSTER_EXTENSION="off")
