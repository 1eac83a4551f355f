"""Check that mypy --strict and pyright accept the manual's code on objects, and find every mistake in `mistakes.py`.

This is a part of `./run lint`.
"""

import json
import os
import re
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


def asyncio_gateway() -> str:
    """Return the gateway of the tutorial, with the asyncio spelling that the tutorial gives."""
    source = python_pages.PRODUCT_FILES["gateway.py"].partition("if __name__")[0].replace("def rcpt", "async def rcpt")
    spellings = re.findall(r"`([\w.]+)\(\.\.\.\)`", python_pages.text("tutorial"))
    for blocking, awaited in zip(("config.load", "greylist.check", "recipients.take"), spellings, strict=True):
        source, count = re.subn(rf"(self\.(?:worker\.)?){blocking}(\(.*\))", rf"(await \1{awaited}\2)", source)
        assert count == 1, blocking
    return source


def guide() -> dict[str, str]:
    """Return the files of the tutorial, `limits.py`, and one with the code of each other page, by name."""
    files = {"limits.py": python_pages.LIMITS, **python_pages.PRODUCT_FILES}
    files["asyncio_gateway.py"] = asyncio_gateway()
    for page in python_pages.PAGES:
        files[f"page_{page.replace('-', '_')}.py"] = PRELUDE + "".join(python_pages.blocks(page))
    return files


def main() -> int:
    with tempfile.TemporaryDirectory() as folder:
        for name, code in guide().items():
            Path(folder, name).write_text(code)
        shutil.copy(Path(__file__).with_name("mistakes.py"), folder)
        settings = {
            "pythonVersion": "3.14",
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
