"""An artefact that any Python has built runs on the oldest one, with the C extension."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

from raftcluster.hosts.installation.artefact import read
from tests.hosts.installation.samples import publish
from tests.long.versions.pythons import PYTHONS, create_environment
from tests.support import checkout

pytestmark = pytest.mark.nightly(part="versions")

CHANGES = 300
# Prints the most references that a singleton has lost. They are immortal only from Python 3.12 on.
COUNT_LOST_REFERENCES = f"""
import gc, sys
from raftcluster.testing import Cluster

def change_settings():
    with Cluster(1) as cluster:
        for n in range({CHANGES}):
            cluster[0].greylist.configure({{"delay": 301 + n % 2}})
            cluster[0].greylist.check(client="192.0.2.1", sender="a@example.net", recipient="b@example.org")

def references_after_changes():
    change_settings()
    # A running node and the type cache each hold a varying number of references.
    gc.collect()
    sys._clear_type_cache()
    return [sys.getrefcount(each) for each in (True, False, None, NotImplemented)]

before = references_after_changes()
after = references_after_changes()
print(max(old - new for old, new in zip(before, after)))
"""


def run(python, *words, **variables):
    """Run a Python that sees nothing of the checkout, and return the completed process."""
    env = os.environ | {"RAFTCLUSTER_EXTENSION": "on", "RAFTCLUSTER_NAMESERVERS": "none", "PYTHONPATH": ""} | variables
    done = subprocess.run([python, "-P", *words], env=env, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    return done


def workstation(version, folder, **variables):
    """Install a copy of the checkout as the manual does, and return the interpreter."""
    for path in checkout.files():
        (folder / "source" / path).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(checkout.ROOT / path, folder / "source" / path)
    python = create_environment(version, folder / "workstation")
    run(python, "-m", "pip", "install", "--no-compile", f"{folder}/source[cli,quarantine,web]", **variables)
    return python


def oldest_host(artefact: Path, folder: Path) -> Path:
    """Install the artefact as `setup` does, and return the interpreter."""
    python = create_environment(PYTHONS[0], folder / "host")
    options = ["--no-index", "--no-deps", "--no-compile", f"--find-links={artefact / 'wheels'}"]
    projects = {each.project for each in read(artefact).wheels}
    run(python, "-m", "pip", "--isolated", "install", *options, *projects, PIP_CONFIG_FILE=os.devnull)
    run(python, "-m", "pip", "check")
    return python


@pytest.mark.parametrize("version", PYTHONS)
def test_artefact_from_each_python_runs_on_the_oldest_with_the_c_extension(version, tmp_path):
    python = workstation(version, tmp_path, RAFTCLUSTER_BUILD="yes", CFLAGS="-O0")
    assert run(python, "-m", "raftcluster.cli", "artefact", tmp_path / "artefact").stderr == ""
    host = oldest_host(tmp_path / "artefact", tmp_path)
    assert run(host, "-c", "import raftcluster; print(raftcluster.EXTENSION_STATE)").stdout == "in use\n"
    assert int(run(host, "-c", COUNT_LOST_REFERENCES).stdout) < CHANGES / 2
    # A wheel from this Python is tagged for all versions, too.
    assert list(tmp_path.glob("workstation/lib/*/site-packages/raftcluster/native/extension.abi3.so"))


def test_library_that_has_dropped_the_oldest_python_is_replaced_by_an_older_release(tmp_path):
    index = tmp_path / "index"
    index.mkdir()
    publish(index, "atpublic", "1000", f"Requires-Python: >={PYTHONS[1]}")
    links = f"{index} {os.environ.get('PIP_FIND_LINKS', '')}"
    python = workstation(PYTHONS[1], tmp_path, RAFTCLUSTER_BUILD="no", PIP_FIND_LINKS=links)
    assert "atpublic==1000" in run(python, "-m", "pip", "freeze").stdout
    run(python, "-m", "raftcluster.cli", "artefact", tmp_path / "artefact", PIP_FIND_LINKS=links)
    run(oldest_host(tmp_path / "artefact", tmp_path), "-c", "import public")

    # If the index has no older release, the artefact is still good for newer hosts.
    shutil.copytree(
        tmp_path / "artefact/wheels", index, ignore=shutil.ignore_patterns("atpublic-*"), dirs_exist_ok=True
    )
    only_index = {"PIP_NO_INDEX": "1", "PIP_FIND_LINKS": str(index)}
    done = run(python, "-m", "raftcluster.cli", "artefact", tmp_path / "newer", **only_index)
    assert f"hosts with Python {PYTHONS[0]} cannot install this artefact (atpublic-1000" in done.stderr
    assert done.stderr.count("cannot install") == 1
