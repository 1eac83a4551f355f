"""The examples and programs of the newest release do on this checkout's library what they did."""

from pathlib import Path

import pytest

from tests.released.programs import own_tests
from tests.released.programs.keeping_data import PROGRAMS
from tests.released.programs.pauses import assert_same_output
from tests.released.releases import PREDECESSOR, install

pytestmark = pytest.mark.nightly(part="releases")

RELEASED = [
    name
    for name, program in PROGRAMS.items()
    if program.new_after != PREDECESSOR and program.last_in in (None, PREDECESSOR)
]
"""A program is added before its first release is recorded, and runs from then on."""


@pytest.fixture(scope="module")
def released(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return install(PREDECESSOR, tmp_path_factory.mktemp("released"))


@pytest.mark.parametrize("name", RELEASED)
def test_released_program_prints_the_same_output_after_an_upgrade(name: str, released: Path, tmp_path: Path) -> None:
    assert_same_output(PROGRAMS[name], released, tmp_path / "run")


@pytest.mark.parametrize("name", RELEASED)
def test_program_prints_the_expected_output_on_its_own_release(name: str, released: Path, tmp_path: Path) -> None:
    assert_same_output(PROGRAMS[name], released, tmp_path / "run", library=released)


@pytest.mark.timeout(840)  # It runs over a hundred tests with real nodes.
@pytest.mark.parametrize("keywords", ["test_kill", "not test_kill"])  # Together, they could exceed the timeout.
def test_released_examples_pass_their_original_tests(keywords: str, tmp_path: Path) -> None:
    own_tests.assert_pass(tmp_path, keywords)
