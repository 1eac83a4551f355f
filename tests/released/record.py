"""Have the newest release record what the tests hold later versions to: `python -m tests.released.record`.

The release is installed from the history, and runs the recorders of this checkout. Files that exist are kept.
"""

from __future__ import annotations

import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.released.releases import NEWEST, environment, install, recorded_file
from tests.support.checkout import ROOT

RECORDERS = {
    "surface.json": "surface",
    "stored.tar.xz": "stored",
    "production.tar.xz": "stored --production",
    "service.tar.xz": "stored_service",
    "objects.msgpack.xz": "object_logs",
    "logs.msgpack.xz": "recorder",
    "replicated.json": "replicated --release",
}
"""File -> the module beside this one that writes it, with its options. The inventory needs the logs."""


def record(release: str, folder: Path) -> None:
    install(release, folder)
    for name, recorder in RECORDERS.items():
        file = recorded_file(release, name)
        if file.exists():
            continue
        made = folder / file.relative_to(ROOT)
        for path in (file, made):
            path.parent.mkdir(exist_ok=True)
        command = [sys.executable, "-m", *f"tests.released.{recorder}".split(), str(made)]
        subprocess.run(command, cwd=folder, env=environment(folder) | {"PYTHONHASHSEED": "0"}, check=True)
        shutil.copy(made, file)
        print(f"{file.relative_to(ROOT)}: {file.stat().st_size} bytes")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory(prefix="raftcluster-release-") as temporary:
        record(NEWEST, Path(temporary))
    # The branches of its additions are no longer exempt.
    subprocess.run([sys.executable, "-m", "tests.released.replicated", "--branches"], cwd=ROOT, check=True)
