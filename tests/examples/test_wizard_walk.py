"""From each state that random steps of the wizard reach, its own steps lead all hosts back, and no mail is lost.

For a larger sample, run `WALKS=50 SEED=2 ./run test tests/examples/test_wizard_walk.py`.
"""

import os

import pytest

from tests.examples.wizard_walk import Walk, note
from tests.support.helpers import SEED

SEEDS = range(1000 * SEED, 1000 * SEED + int(os.environ.get("WALKS", "5")))
STEPS = 8


@pytest.mark.nightly
@pytest.mark.parametrize("seed", SEEDS)
def test_steps_without_faults_defer_and_duplicate_no_mail(tmp_path, seed):
    with Walk(tmp_path, seed, size=3 + seed % 2) as walk:
        for _ in range(STEPS):
            walk.step_without_faults()
        walk.return_to_standalone()
        held = walk.check_nothing_is_lost()
    note(f"seed {seed}: {dict(walk.counts)}")
    assert walk.traffic.deferrals == []
    assert [message.split()[1] for message, copies in held.items() if copies > 1] == []


@pytest.mark.nightly
@pytest.mark.timeout(900)
@pytest.mark.parametrize("seed", SEEDS)
def test_hosts_return_to_standalone_with_all_mail_after_kills(tmp_path, seed):
    size = 3 + seed % 2
    with Walk(tmp_path, seed, size) as walk:
        walk.form_cluster(3)  # Under faults, few clusters grow large.
        for _ in range(STEPS):
            walk.step_with_faults()
        walk.return_to_standalone()
        walk.form_cluster(size)  # Nothing that an interrupted step has left behind is in the way.
        walk.return_to_standalone()
        walk.check_nothing_is_lost()
    note(f"seed {seed}: {dict(walk.counts)}")
