"""Layers of a root file system, which are built by running commands, like those of a container image.

Only these commands reach the package sources of this host. Machines that boot from the result reach only each other.
"""

import os
import subprocess
import sys
from pathlib import Path

from tests.e2e.machines import PATH
from tests.support.checkout import ROOT

SECONDS = 1200
ENTER = """
mount -t overlay overlay -o "lowerdir=$1,upperdir=$0/files,workdir=$0/work" "$0/root"
mount -t proc proc "$0/root/proc"
mount --rbind /dev "$0/root/dev"
mount -t tmpfs -o mode=755 tmpfs "$0/root/run"
mount -t tmpfs tmpfs "$0/root/tmp"
hostname localhost
shift
exec chroot "$0/root" "$@"
"""


def from_host(function: str, *arguments: Path) -> str:
    """Call a function of from_host.sh, and return its output."""
    script = ROOT / "tests/e2e/from_host.sh"
    command = ["sh", "-ec", '. "$0"; "$@"', script, function, *arguments]
    return subprocess.check_output(command, text=True, env=os.environ | {"PYTHON": sys.executable})


def shell(user: str, line: str, *variables: str) -> list[str]:
    """Return the arguments that run a line as `user` in that user's home, with none of the test's environment."""
    home = "/root" if user == "root" else f"/home/{user}"
    path = f"/usr/local/sbin:/usr/local/bin:{PATH}" if user == "root" else "/usr/local/bin:/usr/bin:/bin"
    login = [f"HOME={home}", f"USER={user}", f"PATH={path}", "LANG=C.UTF-8", "RAFTCLUSTER_NAMESERVERS=none"]
    account = ["setpriv", f"--reuid={user}", f"--regid={user}", "--init-groups"]
    return [*account, "env", "-i", f"--chdir={home}", *login, *variables, "bash", "-ec", line]


class Layer:
    """The changes to the root `below`, kept in `folder`."""

    def __init__(self, folder: Path, below: str) -> None:
        self._folder = folder
        self._below = below
        self.files = folder / "files"
        """The files that this layer adds or replaces."""
        self.root = f"{self.files}:{below}"
        """All layers, for a `Machine` or for the next layer."""
        for name in ("files", "work", "root"):
            (folder / name).mkdir(exist_ok=True)

    def run(self, *lines: str, user: str = "root") -> None:
        """Run these lines in one shell. Each must succeed."""
        script = "\n".join(lines)
        print(f"{self._folder.name}, as {user}: {script}", flush=True)
        # Optimizing the C extension would take minutes, and has no bearing on its installation.
        variables = [*from_host("package_variables").splitlines(), "DEBIAN_FRONTEND=noninteractive", "CFLAGS=-O0"]
        unshare = ["unshare", "--mount", "--pid", "--uts", "--ipc", "--fork", "--kill-child"]
        words = [*unshare, "sh", "-ec", ENTER, str(self._folder), self._below, *shell(user, script, *variables)]
        done = subprocess.run(words, input="", capture_output=True, text=True, timeout=SECONDS)
        assert done.returncode == 0, f"`{script}` exited with {done.returncode}:\n{done.stdout}{done.stderr}"
