"""All examples and programs of the releases since 0.3 do on this checkout's library what they did."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.released.programs import own_tests
from tests.released.programs.keeping_data import PROGRAMS
from tests.released.programs.pauses import assert_same_output, distinct
from tests.released.releases import SINCE_0_3, install

pytestmark = pytest.mark.nightly(part="releases")

RELEASED = [name for name, program in PROGRAMS.items() if program.releases]
"""A program is added before its first release is recorded, and runs from then on."""


@pytest.fixture(scope="module")
def installed(tmp_path_factory: pytest.TempPathFactory) -> dict[str, Path]:
    return {release: install(release, tmp_path_factory.mktemp(release)) for release in SINCE_0_3}


@pytest.mark.parametrize("name", RELEASED)
def test_programs_written_for_past_releases_print_the_same_output(
    name: str, installed: dict[str, Path], tmp_path: Path
) -> None:
    for release in distinct(PROGRAMS[name], installed):
        assert_same_output(PROGRAMS[name], installed[release], tmp_path / release)


@pytest.mark.parametrize("name", RELEASED)
def test_program_produces_the_expected_output_on_its_original_release(
    name: str, installed: dict[str, Path], tmp_path: Path
) -> None:
    released = installed[PROGRAMS[name].releases[0]]
    assert_same_output(PROGRAMS[name], released, tmp_path / "run", library=released)


def test_compatibility_check_detects_a_known_clock_bug(installed: dict[str, Path], tmp_path: Path) -> None:
    with pytest.raises(AssertionError, match=r"after a week, the program printed .*80 \['anna', 'guest'\]"):
        assert_same_output(PROGRAMS["objects"], installed["0.3.0"], tmp_path / "run", library=installed["0.4.0"])


@pytest.mark.timeout(840)  # It runs some sixty tests with real nodes.
@pytest.mark.parametrize("release", SINCE_0_3)
def test_examples_from_past_releases_pass_their_original_tests(release: str, tmp_path: Path) -> None:
    own_tests.assert_pass(release, tmp_path, *own_tests.TESTS)
