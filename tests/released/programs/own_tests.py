"""Runs the examples and the manual's programs of a release on this checkout's library, judged by that release's tests.

Those tests say what each program printed and returned when it was released.
"""

from __future__ import annotations

import re
import shutil
import subprocess
import sys
from pathlib import Path

from tests.released.releases import environment, extract
from tests.support.checkout import ROOT

TESTS = ("tests/examples", "tests/e2e/test_web_service.py")
_PROGRAMS = ("README.md", "docs", "examples", "tests/support/python_pages.py")

_CORRECTIONS = {
    # During a migration, `pop` removed a row and lost its value. It is now refused, and the row stays.
    "0.3.0": [
        ("test_objects_guide.py", "pytest.raises(raftcluster.OutcomeUnknown)", "pytest.raises(raftcluster.Rejected)"),
        ("test_objects_guide.py", 'assert "b" not in new', 'assert new.delete("b")'),
        ("test_objects_guide.py", 'old.pop("d")\n', 'old.pop("d")\n        assert old.delete("d")\n'),
    ],
}
"""The wrong results that a release's tests expected. Each has its file, the released text, and the corrected text."""
_FORMER_HELPER = re.compile(r"(from tests\.support\.served import .*)\bCluster\b")
"""The tests of release 0.5 and earlier ones know `ServedCluster` by this name."""


def assert_pass(release: str, folder: Path, *arguments: str) -> None:
    """Run pytest with these arguments in `folder`, which gets the release's programs and their tests."""
    # The tests' helpers use private names of the library, so they must be those of this checkout.
    shutil.copytree(ROOT / "tests", folder / "tests", ignore=shutil.ignore_patterns("examples", "__pycache__"))
    for name in ("raftcluster", "pyproject.toml"):
        (folder / name).symlink_to(ROOT / name)
    extract(release, folder, *_PROGRAMS, *TESTS)
    # The manifests for Kubernetes use no library, and their tests need the packages of another nightly part.
    (folder / "tests/examples/test_manifests.py").unlink(missing_ok=True)
    for name, released, corrected in _CORRECTIONS.get(release, []):
        file = folder / "tests/examples" / name
        file.write_text(file.read_text().replace(released, corrected))
    for file in (folder / "tests/examples").glob("*.py"):
        file.write_text(_FORMER_HELPER.sub(r"\1ServedCluster as Cluster", file.read_text()))
    command = [sys.executable, "-m", "pytest", "--quiet", "--tb=short", "-m", "nightly or not nightly", *arguments]
    done = subprocess.run(command, cwd=folder, env=environment(folder), capture_output=True, text=True, check=False)
    print(done.stdout)
    assert done.returncode == 0, done.stderr
