"""Check that mypy --strict and pyright accept the manual's code on objects, and find every mistake in `mistakes.py`.

This is a part of `./run lint`.
"""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.support import python_pages
from tests.support.checkout import ROOT

PRELUDE = """from raftcluster import Node as _Node

node = _Node.open("mx1")
"""
"""A page must import everything that it uses, except `node`."""


def guide() -> dict[str, str]:
    """Return the tutorial's files, and one file with the code of each other page, by their names."""
    files = {
        "limits.py": python_pages.LIMITS,
        "test_limits.py": python_pages.TEST,
        "host.py": python_pages.HOST + python_pages.PEERS,
    }
    for page in python_pages.PAGES:
        files[f"page_{page.replace('-', '_')}.py"] = PRELUDE + "".join(python_pages.blocks(page))
    return files


def main() -> int:
    with tempfile.TemporaryDirectory() as folder:
        for name, code in guide().items():
            Path(folder, name).write_text(code)
        shutil.copy(Path(__file__).with_name("mistakes.py"), folder)
        settings = {
            "pythonVersion": "3.11",
            "extraPaths": [str(ROOT)],
            "enableTypeIgnoreComments": False,
            "reportUnnecessaryTypeIgnoreComment": "error",
        }
        Path(folder, "pyrightconfig.json").write_text(json.dumps(settings))
        own = {"MYPYPATH": folder, "PYRIGHT_PYTHON_GLOBAL_NODE": "0", "PYRIGHT_PYTHON_IGNORE_WARNINGS": "1"}
        checks = (["mypy", "--strict", folder], ["pyright", "--pythonpath", sys.executable, "--project", folder])
        return max(
            subprocess.run([sys.executable, "-m", *each], cwd=ROOT, env=os.environ | own, check=False).returncode
            for each in checks
        )


if __name__ == "__main__":
    sys.exit(main())
