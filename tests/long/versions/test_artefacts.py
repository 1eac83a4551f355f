"""Each supported Python builds an artefact that runs without it, with the C extension."""

import os
import shutil
import subprocess

import pytest

from raftcluster.hosts.installation import scripts
from tests.long.versions.pythons import PYTHONS, create_environment
from tests.support import checkout

pytestmark = pytest.mark.nightly(part="versions")

CHECK_MAIL = """
import raftcluster, sys
from raftcluster.testing import Cluster

with Cluster(1) as cluster:
    verdict = cluster[0].greylist.check(client="192.0.2.1", sender="a@example.net", recipient="b@example.org")
print("%d.%d" % sys.version_info[:2], raftcluster.EXTENSION_STATE, verdict.reason)
"""


def run(python, *words, **variables):
    """Run a Python that sees nothing of the checkout, and return the completed process."""
    env = os.environ | {"RAFTCLUSTER_EXTENSION": "on", "RAFTCLUSTER_NAMESERVERS": "none", "PYTHONPATH": ""} | variables
    done = subprocess.run([python, "-P", *words], env=env, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    return done


@pytest.mark.parametrize("version", PYTHONS)
def test_artefact_runs_without_the_python_that_has_built_it(version, tmp_path):
    source, workstation, release = (tmp_path / name for name in ("source", "workstation", "release"))
    for path in checkout.files():
        (source / path).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(checkout.ROOT / path, source / path)
    python = create_environment(version, workstation)
    run(python, "-m", "pip", "install", "--no-compile", source, RAFTCLUSTER_BUILD="yes", CFLAGS="-O0")
    assert run(python, "-m", "raftcluster.cli", "artefact", release).stderr == ""
    shutil.rmtree(workstation)

    subprocess.run(["sh", "-ec", f"release=$0\n{scripts.ENVIRONMENT}", release], check=True)
    host = release / "venv/bin/python"
    run(host, "-m", "pip", "check")
    assert run(host, "-c", CHECK_MAIL).stdout == f"{version} in use new\n"
