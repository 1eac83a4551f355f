"""Run the quick tests as a newcomer does: `./run test download [PYTEST ARGUMENTS]`, as root.

The copy has no .git, and like an extracted zip file it has no executable bits and no symbolic links. It gets a plain
virtual environment of the oldest supported Python, with only the extra `test`. An unprivileged user then runs `pytest`,
and has only the programs that every Debian has, which do not include a compiler.
"""

import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.support import checkout

NOBODY = 65534
AS_NOBODY = ["setpriv", f"--reuid={NOBODY}", f"--regid={NOBODY}", "--clear-groups"]


def copy_like_a_zip(source: Path) -> None:
    for path in checkout.files():
        (source / path).parent.mkdir(parents=True, exist_ok=True)
        shutil.copyfile(checkout.ROOT / path, source / path)
    for link in filter(Path.is_symlink, (checkout.ROOT / "raftcluster").iterdir()):
        (source / "raftcluster" / link.name).write_text(os.readlink(link))


def link_essential_programs(folder: Path) -> None:
    """Fill `folder` with links to the programs of Debian's essential packages, except those in sbin."""
    listing = subprocess.check_output(["dpkg-query", "--show", "--showformat=${Essential} ${Package}\n"], text=True)
    packages = [line.split()[1] for line in listing.splitlines() if line.startswith("yes ")]
    files = map(Path, subprocess.check_output(["dpkg-query", "--listfiles", *packages], text=True).splitlines())
    folder.mkdir()
    for name, program in {file.name: file for file in files if file.parent.name == "bin"}.items():
        (folder / name).symlink_to(program)


def main(python: str, *arguments: str) -> int:
    with tempfile.TemporaryDirectory(prefix="download-") as folder:
        home = Path(folder)
        source, venv, programs = home / "raftcluster-main", home / "venv", home / "bin"
        copy_like_a_zip(source)
        link_essential_programs(programs)
        path = f"{venv / 'bin'}:{programs}"

        # Root installs, because the settings that let pip reach an index may be private. The pins keep CI repeatable.
        subprocess.run([python, "-m", "venv", venv], check=True)
        pins = dict.fromkeys(("PIP_CONSTRAINT", "PIP_BUILD_CONSTRAINT"), "constraints.txt")
        install = ["pip", "install", "--quiet", "--disable-pip-version-check", "--editable", ".[test]"]
        subprocess.run(install, cwd=source, env=os.environ | pins | {"PATH": path}, check=True)
        subprocess.run(["chown", "--recursive", "--no-dereference", f"{NOBODY}:{NOBODY}", home], check=True)

        environment = {"HOME": folder, "TMPDIR": tempfile.gettempdir(), "PATH": path, "LANG": "C.UTF-8"}
        return subprocess.run([*AS_NOBODY, "pytest", *arguments], cwd=source, env=environment).returncode


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
