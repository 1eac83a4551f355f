"""The quick part of tests/released/programs: released programs do on this checkout's library what they did."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.released.programs import own_tests
from tests.released.programs.keeping_data import PROGRAMS
from tests.released.programs.pauses import assert_same_output
from tests.released.releases import install

pytestmark = pytest.mark.nightly

CHANGED_SINCE = {
    "0.3.0": [
        "test_embedding.py::test_the_mail_features_are_used",
        "test_examples.py::test_milter_greylists_and_marks",
        "test_examples.py::test_smtpd_has_the_client_come_back_and_follows_the_configuration",
        "test_objects_guide.py::test_the_list",
        "test_objects_guide.py::test_the_ready_made_objects",
        "test_objects_guide.py::test_the_type_of_a_field_changes_while_the_cluster_runs",
        "test_queue_guide.py::test_a_job_is_ignored_only_while_the_same_job_waits",
        "test_readme.py::test_the_replicated_class_prints_what_its_comments_say",
    ],
    "0.5.2": [
        "test_embedding.py::test_a_web_application_sees_what_the_command_line_sets",
        "test_examples.py::test_smtpd_bounces_no_mail",
        "test_examples.py::test_smtpd_has_the_client_come_back_and_follows_the_configuration",
    ],
}
"""Some of a release's tests of programs that were changed or dropped after it."""


@pytest.mark.parametrize("release", CHANGED_SINCE)
def test_examples_from_past_releases_pass_their_original_tests(release: str, tmp_path: Path) -> None:
    own_tests.assert_pass(release, tmp_path, *(f"tests/examples/{test}" for test in CHANGED_SINCE[release]))


def test_rows_expire_and_jobs_become_due_while_the_program_is_stopped(tmp_path: Path) -> None:
    assert_same_output(PROGRAMS["objects"], install("0.3.0", tmp_path), tmp_path / "program")
