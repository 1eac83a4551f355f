"""Check that mypy --strict and pyright accept the code of docs/python/tutorial.md, and find every mistake in `mistakes.py`.

This is a part of `./run types`.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

ROOT = Path(__file__).parents[2]
FILE_NAME = re.compile(r"^`(\w+\.py)`", re.MULTILINE)
"""A paragraph that begins so announces a whole file. The other blocks continue each other."""
PRELUDE = """import raftcluster
from limits import Limits, OverLimit

node = raftcluster.Node.open("mx1")
"""


def guide() -> dict[str, str]:
    """The guide's code by the names of its files."""
    files = {"guide.py": PRELUDE}
    for before, code in re.findall(
        r"(.*?)```python\n(.*?)```", (ROOT / "docs/python/tutorial.md").read_text(), re.DOTALL
    ):
        name = (FILE_NAME.findall(before) or ["guide.py"])[-1]
        files[name] = files.get(name, "") + code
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
