"""Hosts with a root file system of their own.

Each machine has its own /etc, /var, /run, processes and name. Everything else looks as it does on the real host.

What a machine writes is kept in memory and is gone afterwards. Programs are started in the foreground, as children of
the test. They end abruptly with their machine, as if its plug were pulled.
"""

import os
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path
from types import TracebackType
from typing import Final, Literal

import psutil

from tests.e2e.hosts import COMMAND_SECONDS, Hosts
from tests.support.checkout import ROOT
from tests.support.children import Child
from tests.support.helpers import eventually

BOOT: Final = """
set -e
mount -t tmpfs tmpfs "$1"
mkdir "$1/upper" "$1/work" "$1/root"
mount -t overlay overlay -o lowerdir="$5",upperdir="$1/upper",workdir="$1/work" "$1/root"
root=$1/root
mount -t proc proc "$root/proc"
mount --bind /dev "$root/dev"
[ -d "$root$3" ] && mount --bind "$3" "$root$3"
mount -t tmpfs -o mode=1777 tmpfs "$root/dev/shm"
mount -t tmpfs -o mode=755 tmpfs "$root/run"
hostname "$2"
mkdir -p "$root/etc/systemd/system.conf.d" # no node asks this host's resolver, as a service or after a login
{ echo '[Manager]'; echo DefaultEnvironment=RAFTCLUSTER_NAMESERVERS=none; } \
>"$root/etc/systemd/system.conf.d/tests.conf"
echo RAFTCLUSTER_NAMESERVERS=none >>"$root/etc/environment"
[ "$4" = systemd ] || exec chroot "$root" sleep infinity
mount -t tmpfs -o mode=755 tmpfs "$root/dev" # systemd makes links there, which must not be this host's
for each in null zero full random urandom tty; do
    : >"$root/dev/$each"
    mount --bind "/dev/$each" "$root/dev/$each"
done
mkdir "$root/dev/shm" "$root/dev/pts"
mount -t devpts -o newinstance,ptmxmode=666 devpts "$root/dev/pts"
ln -s pts/ptmx "$root/dev/ptmx"
mount -t tmpfs -o mode=1777 tmpfs "$root/dev/shm"
mount -t tmpfs tmpfs "$root/sys"
mkdir -p "$root/sys/fs/cgroup"
mount -t cgroup2 none "$root/sys/fs/cgroup"
for each in timers.target systemd-tmpfiles-setup.service systemd-tmpfiles-clean.service systemd-timesyncd.service \
    systemd-pcrphase-sysinit.service systemd-pcrphase.service systemd-update-utmp.service \
systemd-tmpfiles-setup-dev.service \
    systemd-sysctl.service systemd-modules-load.service systemd-binfmt.service systemd-remount-fs.service \
    systemd-journald-audit.socket dbus.socket; do
    ln -sfn /dev/null "$root/etc/systemd/system/$each" # what looks after the kernel, or after all of /tmp
done
# A control group of its own, below that of the test: two systemds in one would end each other's services.
for each in $(find "$root/sys/fs/cgroup" -maxdepth 1 -name 'raftcluster-test.*' -mmin +1); do
    ! grep -qx 'populated 0' "$each/cgroup.events" || find "$each" -type d -delete || :
done
echo $$ >"$(mktemp -d "$root/sys/fs/cgroup/raftcluster-test.XXXXXX")/cgroup.procs"
chmod 755 "$root/sys/fs/cgroup$(sed -n 's/^0:://p' "$root/proc/self/cgroup")"
umount "$root/sys/fs/cgroup"
exec unshare -C sh -c 'mount -t cgroup2 none "$0/sys/fs/cgroup" && exec chroot "$0" "$@"' "$root" \
    env -i container=lxc PATH=/usr/sbin:/usr/bin:/sbin:/bin /lib/systemd/systemd --unit=basic.target --show-status=no
"""
PATH: Final = "/usr/sbin:/usr/bin:/sbin:/bin"


def debian(suite: str, variant: Literal["bare", "minimal", "python"] = "bare") -> str:
    """The root of a small Debian, as root.sh describes it. The first call takes minutes."""
    return subprocess.check_output(["sh", ROOT / "tests/e2e/root.sh", suite, variant], text=True).strip()


class Machine:
    """The host `number` of `hosts`, which has a root file system of its own while the context manager is entered.

    With `systemd`, systemd runs on it, without the units of the real host. It needs root and is not thread-safe.
    """

    def __init__(
        self, hosts: Hosts, number: int, folder: Path, *, name: str = "", systemd: bool = False, root: str = "/"
    ) -> None:
        """`root` has the files that the machine begins with."""
        self._hosts, self._number, self._root = hosts, number, root
        self.name = name or f"mx{number}"
        self.address = hosts.address(number)
        self._folder = folder / f"machine-{self.name}"
        self._plug: Child | None = None
        self._init_name = "systemd" if systemd else "sleep"
        self._init = 0
        self._started: list[Child] = []

    def __enter__(self) -> Machine:
        assert os.geteuid() == 0, "a root of its own needs root"
        self._folder.mkdir()
        unshare = ["unshare", "-m", "-p", "-u", "-i", "-C", "-f", "--kill-child", "--propagation", "private"]
        words = self._hosts.command(
            self._number,
            [
                *unshare,
                "bash",
                "-c",
                BOOT,
                "boot",
                str(self._folder),
                self.name,
                str(ROOT),
                self._init_name,
                self._root,
            ],
        )
        self._plug = Child(self.name, words, self._folder.with_suffix(".log"))
        try:
            self._init = eventually(self._booted, what=f"{self.name} has booted")
            if self._init_name == "systemd":
                eventually(self._settled, what=f"systemd on {self.name} has started what it should")
        except BaseException:
            self._plug.kill()
            raise
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.power_off()

    def has_written(self, path: str) -> bool:
        """Return whether this file is the machine's own, and does not merely show through from the real host."""
        assert self._plug is not None
        upper = f"/proc/{self._plug.process.pid}/root{self._folder}/upper"
        return path.startswith(("/run/", "/dev/")) or os.path.lexists(upper + path)

    def _booted(self) -> int:
        assert self._plug is not None
        assert self._plug.alive()
        for child in psutil.Process(self._plug.process.pid).children():
            if child.name() == self._init_name:
                return child.pid
        return 0

    def _settled(self) -> bool:
        return self.run("systemctl", "is-active", "basic.target").stdout.strip() == "active"

    def power_off(self) -> None:
        """End all of the machine's processes at once. This may be called twice."""
        if self._plug is not None:
            self._plug.kill()
            self._plug = None
        for child in self._started:
            child.kill()
        self._started.clear()

    def command(self, arguments: Sequence[str]) -> list[str]:
        """The command line that runs `arguments` on the machine, as root."""
        spaces = ["--mount", "--pid", "--uts", "--ipc", "--net", "--root", "--wd"]
        return ["nsenter", f"--target={self._init}", *spaces, "--", "env", f"PATH={PATH}", *arguments]

    def run(
        self, *arguments: str, stdin: str | None = None, timeout: float = COMMAND_SECONDS
    ) -> subprocess.CompletedProcess[str]:
        """Run a command on the machine until it ends; its exit status is the caller's to judge."""
        command = self.command(arguments)
        return subprocess.run(command, capture_output=True, text=True, timeout=timeout, input=stdin or "")

    def output_of(self, *arguments: str, stdin: str | None = None, timeout: float = COMMAND_SECONDS) -> str:
        """The standard output of a command that succeeds."""
        done = self.run(*arguments, stdin=stdin, timeout=timeout)
        assert done.returncode == 0, f"{self.name}: {' '.join(arguments)}: {done.stderr}"
        return done.stdout

    def listens(self, port: int) -> bool:
        """Whether a connection to the machine's `port` is accepted."""
        return self._hosts.listens(self._number, port)

    def start(self, name: str, arguments: Sequence[str]) -> Child:
        """Start a program in the foreground.

        It runs until the machine ends: the returned child is nsenter, so ending the child does not end the program.
        """
        log = self._folder.parent / f"{self.name}-{name}.log"
        child = Child(f"{name} on {self.name}", self.command(arguments), log)
        self._started.append(child)
        return child

    def write(self, path: str, text: str, mode: str = "644") -> None:
        """Write a file on the machine, creating its folders."""
        self.output_of("install", "-D", "-m", mode, "/dev/stdin", path, stdin=text)

    def copy(self, file: Path, path: str) -> None:
        """Copy a local file to `path` on the machine."""
        with file.open("rb") as content:
            subprocess.run(self.command(["sh", "-c", 'cat >"$0"', path]), stdin=content, check=True)

    def names(self, known: Mapping[str, str]) -> None:
        """Write /etc/hosts with localhost and these addresses by name."""
        lines = [f"{address} {name}" for name, address in known.items()]
        self.write("/etc/hosts", "\n".join(["127.0.0.1 localhost", *lines, ""]))
