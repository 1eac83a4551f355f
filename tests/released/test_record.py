"""A release keeps only the recordings that add something, and those of earlier releases serve for the rest."""

import shutil
from pathlib import Path

import pytest

from raftcluster.codec import pack
from tests.released.record import ARCHIVES, INVENTORY, has_new_format
from tests.released.recorder import rejections
from tests.released.releases import SINCE_0_2, file_in_force, having, recorded_file
from tests.released.replay import Recording


@pytest.fixture
def made(tmp_path: Path) -> Path:
    """A folder with the archives of release 0.5.0."""
    for name in ARCHIVES:
        shutil.copy(recorded_file("0.5.0", name), tmp_path)
    return tmp_path


def test_fixture_lookup_falls_back_to_an_earlier_release() -> None:
    assert file_in_force("0.5.2", "stored.tar.xz") == recorded_file("0.5.0", "stored.tar.xz")
    assert file_in_force("0.4.0", "stored.tar.xz") == recorded_file("0.4.0", "stored.tar.xz")


@pytest.mark.parametrize("name", ARCHIVES)
def test_every_feature_release_has_recorded_data_archives(name: str) -> None:
    assert {release for release in SINCE_0_2 if release.endswith(".0")} <= set(having(name))


def test_unchanged_patch_release_is_not_reported_as_a_format_change(made: Path) -> None:
    assert not has_new_format("0.5.1", made)
    assert has_new_format("0.6.0", made)


def test_changing_the_inventory_file_is_detected_as_a_format_change(made: Path) -> None:
    (made / INVENTORY).touch()
    assert has_new_format("0.5.1", made)


def test_added_file_is_detected_as_a_format_change(made: Path) -> None:
    shutil.copy(made / "service.tar.xz", made / "production.tar.xz")
    assert has_new_format("0.5.1", made)


def test_rejections_that_differ_only_in_message_id_compare_equal() -> None:
    def rejected(text: str) -> set[tuple[str, ...]]:
        return rejections(Recording("quarantine", [], [pack([[[1, "rejected", text]]])], [], {}))

    assert rejected(f"{16 * '0a'} is held") == rejected(f"{16 * '1b'} is held")
    assert rejected("sender is too long") != rejected("reason is too long")
