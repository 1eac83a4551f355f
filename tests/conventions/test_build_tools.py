"""`./run` and the manual's remedy for pip build libraries with the pinned setuptools, whatever the newest one does."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.hosts.installation.samples import publish_setuptools, publish_source
from tests.support.checkout import ROOT

pytestmark = pytest.mark.nightly

ARGUMENTS = "--dry-run --no-cache-dir sample"
PIP = f'"$0/bin/python" -m pip install {ARGUMENTS}'


def install(script: str, index: Path) -> subprocess.CompletedProcess[str]:
    """Run `script` against an index whose newest setuptools cannot build the project `sample`."""
    (pinned,) = re.findall(r"(?m)^setuptools==(\S+)", (ROOT / "constraints.txt").read_text())
    publish_setuptools(index, pinned, is_working=True)
    publish_setuptools(index, "1000", is_working=False)
    publish_source(index, "sample", "1")
    env = {name: value for name, value in os.environ.items() if not name.startswith("PIP_")}
    env |= {"PIP_NO_INDEX": "1", "PIP_FIND_LINKS": str(index), "PIP_CONFIG_FILE": os.devnull}
    return subprocess.run(["sh", "-ec", script, sys.prefix], cwd=ROOT, env=env, capture_output=True, text=True)


def test_plain_pip_builds_with_the_newest_setuptools(tmp_path: Path) -> None:
    done = install(PIP, tmp_path)
    assert done.returncode != 0
    assert "description-file" in done.stderr


def test_run_builds_with_the_pinned_setuptools(tmp_path: Path) -> None:
    done = install(f'. ./.ci/install.sh; install_locked "$0" {ARGUMENTS}', tmp_path)
    assert done.returncode == 0, done.stderr


def test_documented_remedy_makes_pip_build_with_the_pinned_setuptools(tmp_path: Path) -> None:
    (remedy,) = re.findall(r"(?m)^mx1# (export PIP_.*)", (ROOT / "docs/cluster/install.md").read_text())
    done = install(f"{remedy.replace('/usr/src/raftcluster', '.')}; {PIP}", tmp_path)
    assert done.returncode == 0, done.stderr
