"""Records the newest release's behavior for the compatibility tests: `python -m tests.released.record`.

The release is installed from the history, and runs the recorders of this checkout. Its surface replaces that of the
previous release. Of the other files, only those that it has changed are kept, and those of earlier releases serve for
the rest. Files that exist are not made again.

The change that adds something to the product also adds it to its recorder:

    stored data                                  `stored.py`, `stored_service.py`, `object_logs.py` or `member.py`
    a command                                    `scenarios.py`, both applied and rejected
    a documented module, or a web route          `surface.py`, or `service_surface.py`
    a documented program that keeps data         `programs/keeping_data.py`, with `new_after`
    an upgrade step that an old example needs    `_UPGRADE_STEPS` of `programs/own_tests.py`

The tests that read the archives also get those of older releases, so guard a new expectation with `releases.since`.
"""

import json
import re
import shutil
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path

from tests.released.releases import NEWEST, PREVIOUS, before, environment, file_in_force, install, recorded_file
from tests.support.checkout import ROOT

INVENTORY = "replicated.json"
RECORDERS = {
    "surface.json": "surface",
    "objects.msgpack.xz": "object_logs",
    "logs.msgpack.xz": "recorder",
    INVENTORY: "replicated --release",
    "stored.tar.xz": "stored",
    "production.tar.xz": "stored --production",
    "service.tar.xz": "stored_service",
}
"""File -> the module beside this one that writes it, with its options. The inventory needs the logs."""
ARCHIVES = [name for name in RECORDERS if name.endswith(".tar.xz")]


def layout(archive: Path) -> set[str]:
    """Return the names of an archive's files and the keys of those in JSON, without numbers and ids."""
    found = set()
    with tarfile.open(archive) as packed:
        for file in packed:
            found.add(file.name)
            if file.name.endswith(".json") and (content := packed.extractfile(file)):
                value = json.load(content)
                keys = value["state"] if file.name == "expected.json" else value
                found |= {f"{file.name} {key}" for key in keys if isinstance(keys, dict)}
    return {re.sub(r"[0-9a-f]{16,}|\d+", "N", each) for each in found}


def has_new_format(release: str, made: Path) -> bool:
    """Return True if the archives in the folder `made` may have a format that those before this release lack.

    The binary files cannot be compared. So a release such as 0.6.0 always counts as a new format. One such as 0.6.1
    does if it has changed the inventory, which has the versions of the files, or has added a file or a key.
    """
    if release.endswith(".0") or (made / INVENTORY).exists():
        return True
    *_, previous = before(release)
    return any(layout(made / name) - layout(file_in_force(previous, name)) for name in ARCHIVES)


def record(folder: Path) -> None:
    """Install the newest release in `folder`, have it make its files there, and copy those that add something."""
    install(NEWEST, folder)
    kept = recorded_file(NEWEST, INVENTORY).parent
    made = folder / kept.relative_to(ROOT)
    for each in (kept, made):
        each.mkdir(exist_ok=True)
    for name, recorder in RECORDERS.items():
        if not (kept / name).exists():
            command = [sys.executable, "-m", *f"tests.released.{recorder}".split(), str(made / name)]
            subprocess.run(command, cwd=folder, env=environment(folder) | {"PYTHONHASHSEED": "0"}, check=True)
    if (made / INVENTORY).read_text() == file_in_force(PREVIOUS, INVENTORY).read_text():
        (made / INVENTORY).unlink()
    if not has_new_format(NEWEST, made):
        for name in ARCHIVES:
            (made / name).unlink()
    for name in RECORDERS:
        if (made / name).exists():
            shutil.copy(made / name, kept / name)
            print(f"{name}: {(kept / name).stat().st_size} bytes")
        else:
            print(f"{name}: adds nothing to the earlier releases")
    recorded_file(PREVIOUS, "surface.json").unlink(missing_ok=True)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory(prefix="raftcluster-release-") as temporary:
        record(Path(temporary))
    # The branches of its additions are no longer exempt.
    subprocess.run([sys.executable, "-m", "tests.released.replicated", "--branches"], cwd=ROOT, check=True)
