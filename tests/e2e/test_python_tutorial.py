"""The installation of docs/python/tutorial.md, and the tutorial's test in that installation.

pip finds the dependencies among the packages of the tests, so it needs no index. It builds no C extension.
"""

import os
import shutil
import subprocess
import sys
import sysconfig
from pathlib import Path

import pytest

from tests.support import checkout
from tests.support.python_pages import INSTALL, PRODUCT_FILES


def install(folder: Path) -> dict[str, str]:
    """Run the manual's installation in the folder, and return the environment that its Python needs."""
    source = folder / "checkout"
    for path in checkout.files():
        (source / path).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(checkout.ROOT / path, source / path)
    packages = folder / "packages"
    packages.mkdir()
    for each in Path(sysconfig.get_path("purelib")).iterdir():
        if "raftcluster" not in each.name:
            (packages / each.name).symlink_to(each)
    environment = {
        **os.environ,
        "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
        "PYTHONPATH": str(packages),
        "PIP_NO_INDEX": "1",
        "PIP_NO_BUILD_ISOLATION": "0",  # For this variable of pip, 0 turns the isolation off.
        "PIP_NO_COMPILE": "0",  # Likewise.
        "RAFTCLUSTER_BUILD": "no",
    }
    script = INSTALL.replace("/path/to/raftcluster", str(source))
    subprocess.run(["sh", "-ec", script], cwd=folder, env=environment, check=True, timeout=300)
    return environment


@pytest.mark.nightly
def test_test_of_the_tutorial_passes_in_its_installation(tmp_path: Path) -> None:
    environment = install(tmp_path)
    for name, source in PRODUCT_FILES.items():
        (tmp_path / name).write_text(source)
    command = [".venv/bin/python", "-m", "pytest", "test_gateway.py"]
    done = subprocess.run(
        command, cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=120, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr
    assert "1 passed" in done.stdout
