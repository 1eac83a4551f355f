"""The example that measures greylist writes counts only what the cluster has written."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from examples import greylist_writes
from raftcluster import Mail
from raftcluster.testing import Cluster

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]


def column(lines: list[str], index: int) -> list[int]:
    return [int(line.split()[index].replace(",", "")) for line in lines]


@pytest.mark.nightly
def test_reported_write_count_matches_the_stored_records(tmp_path: Path) -> None:
    program = Path(shutil.copy(greylist_writes.__file__, tmp_path))
    command = [sys.executable, "-I", program.name, "--seconds", "0.3"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=120)
    assert "Traceback" not in done.stderr
    _, *rows, total = done.stdout.splitlines()
    assert [row.split()[0] for row in rows] == ["check", "acheck", "check_many"]
    written, failed = sum(column(rows, -2)), sum(column(rows, -1))
    (records,) = column([total], -1)
    # On a busy host a check may time out, and still be written.
    assert 0 < written <= records <= written + failed
    assert done.returncode == (1 if failed else 0)
    assert list(tmp_path.iterdir()) == [program]


def test_benchmark_counts_only_replicated_writes_as_successful() -> None:
    envelope = {"client": greylist_writes.CLIENT, "recipient": greylist_writes.RECIPIENT}
    mails = [Mail(sender=next(greylist_writes.senders), **envelope) for _ in range(1200)]
    with Cluster(2, replay=False) as cluster:
        greylist = cluster[0].greylist
        greylist.configure({"on_unavailable": "local"})  # Its verdicts look most like those of the cluster.
        assert set(map(greylist_writes.outcome, greylist.check_many(mails))) == {"written"}
        assert greylist_writes.outcome(greylist.check(sender=mails[0].sender, **envelope)) == "failed"

        cluster.kill(1)
        verdict = greylist.check(sender=next(greylist_writes.senders), deadline=0.1, **envelope)
        assert verdict.degraded
        assert greylist_writes.outcome(verdict) == "failed"
        cluster.start(1)
