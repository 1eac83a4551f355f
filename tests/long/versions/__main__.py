"""Tests both ends of the version ranges in pyproject.toml, and runs the quick tests on each version of Python.

    python -m tests.long.versions [oldest|newest|3.11|3.12|3.13|3.14|3.15 ...] [ARGUMENTS OF PYTEST]

The versions of each end are installed in a temporary folder that precedes .venv on the path, also for the processes
that the tests start.
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
import tempfile
import tomllib
from itertools import takewhile

from tests.long.versions.pythons import PYTHONS, lacking, passes_on
from tests.support.checkout import ROOT

TESTS = {
    "pysyncobj": (
        "simulation/test_hazards simulation/test_mutation simulation/test_mutation_score simulation/test_regressions"
    ),
    "dnspython": "hosts/discovery/test_dns_records",
    "sortedcontainers": "objects/test_counting objects/test_snapshot_iteration",
    "spftrace": "mail/greylist/test_dns",
    "click": "cli/test_common cli/test_commands",
    "cryptography": "transport/test_certificates",
    "google-re2": "mail/greylist/test_lists",
    "publicsuffixlist": "mail/greylist/test_names",
    "webencodings": "internal/test_text_files",
    "lmdb": "storage/test_tables storage/test_local storage/test_install internal/test_forks",
    "msgpack": "library/test_codec_malformed_input transport/test_frames",
}
"""Dependency -> the tests that rely on its behaviour most."""
WHOLE = "node/test_environments examples/test_embedding released/test_stored"
SHOW = f"from importlib.metadata import version; print(*(f'{{name}}=={{version(name)}}' for name in {list(TESTS)}))"


def passes(requirements: list[str], arguments: list[str]) -> bool:
    with tempfile.TemporaryDirectory(prefix="raftcluster-versions-") as folder:
        install = ["install", "-qq", "--disable-pip-version-check", "--no-warn-conflicts", "--target", folder]
        subprocess.run([sys.executable, "-m", "pip", *install, *requirements], check=True)
        environment = {**os.environ, "PYTHONPATH": folder}
        subprocess.run([sys.executable, "-c", SHOW], env=environment, check=True)
        return subprocess.run([sys.executable, "-m", "pytest", "-q", *arguments], env=environment).returncode == 0


def main(arguments: list[str]) -> int:
    ranges = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["dependencies"]
    ends = {"oldest": [each.replace(">=", "==") for each in ranges], "newest": ranges}
    choices = [*ends, *PYTHONS]
    named = list(takewhile(choices.__contains__, arguments))
    chosen = named or choices
    arguments = arguments[len(named) :]
    if text := lacking([each for each in chosen if each in PYTHONS]):
        print(f"{text} `python -m tests.long.versions oldest newest` needs neither.", file=sys.stderr)
        return 3
    names = " ".join([*(TESTS[re.split("[>=]", each)[0]] for each in ranges), WHOLE]).split()
    files = [f"tests/{name}.py" for name in names]
    failed = []
    for each in chosen:
        has_passed = passes(ends[each], arguments or files) if each in ends else passes_on(each, arguments)
        if not has_passed:
            failed.append(each)
    print(f"failed: {', '.join(failed)}" if failed else f"passed: {', '.join(chosen)}")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
