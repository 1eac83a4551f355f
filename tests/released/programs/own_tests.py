"""Runs the examples and the manual's programs of the newest release on this checkout, judged by that release's tests.

Those tests say what each program printed and returned when it was released.
"""

import shutil
import subprocess
import sys
from pathlib import Path

from tests.released.releases import PREDECESSOR, environment, extract
from tests.support.checkout import ROOT

_TESTS = ("tests/examples", "tests/e2e/test_web_service.py")
_PROGRAMS = ("README.md", "docs", "examples", "tests/support/digest_site.py", "tests/support/python_pages.py")
_UPGRADE_STEPS: dict[str, list[tuple[str, str, str]]] = {}
"""The edits that the changelog's steps ask for, by release. Each has its file, the released text, and the new text."""


def assert_pass(folder: Path, keywords: str) -> None:
    """Run pytest in `folder`, which gets the release's programs and their tests. `keywords` is its option -k."""
    # The tests' helpers use private names of the library, so they must be those of this checkout.
    shutil.copytree(ROOT / "tests", folder / "tests", ignore=shutil.ignore_patterns("examples", "__pycache__"))
    for name in ("raftcluster", "pyproject.toml"):
        (folder / name).symlink_to(ROOT / name)
    extract(PREDECESSOR, folder, *_PROGRAMS, *_TESTS)
    # The manifests for Kubernetes use no library, and their tests need the packages of another nightly part.
    (folder / "tests/examples/test_manifests.py").unlink(missing_ok=True)
    for name, released, upgraded in _UPGRADE_STEPS.get(PREDECESSOR, []):
        file = folder / name
        assert released in file.read_text(), f"{name} has no {released}"
        file.write_text(file.read_text().replace(released, upgraded))
    chosen = ["-m", "nightly or not nightly", "-k", keywords, *_TESTS]
    command = [sys.executable, "-m", "pytest", "--quiet", "--tb=short", "--numprocesses=3", *chosen]
    command += ["-W", "ignore::DeprecationWarning:aiosmtpd.proxy_protocol"]  # Those tests import aiosmtpd themselves.
    done = subprocess.run(command, cwd=folder, env=environment(folder), capture_output=True, text=True, check=False)
    print(done.stdout)
    assert done.returncode == 0, done.stderr
