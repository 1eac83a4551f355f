"""A machine with real Podman, whose images, containers, networks and firewall rules are gone after the test."""

import json
import shlex
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.e2e.acceptance.layers import from_host
from tests.e2e.hosts import Hosts, ip
from tests.e2e.machines import PATH, debian
from tests.support.children import Child
from tests.support.helpers import eventually

COMMAND_SECONDS = 180
BUILD_SECONDS = 900
BOOT = """
for folder in /run /dev/shm; do mount -t tmpfs -o mode=755 tmpfs $folder; done
mkdir -p /var/lib/containers
mount --bind "$0" /var/lib/containers
# crun refuses a machine that has both versions of control groups.
! mountpoint --quiet /sys/fs/cgroup/unified || umount /sys/fs/cgroup/unified
touch "$0/booted"
while :; do sleep infinity & wait; done # As the first process, the shell reaps Podman's orphans.
"""
CONTAINERS_CONF = """
[containers]
cgroups = "disabled" # Control groups would be those of the machine that runs the tests.
default_ulimits = []
env = ["RAFTCLUSTER_NAMESERVERS=none"]
log_driver = "k8s-file"
netns = "{netns}"

[engine]
cgroup_manager = "cgroupfs"
events_logger = "file"
runtime = "crun"

[network]
network_backend = "netavark"
network_config_dir = "/var/lib/containers/networks"
"""


class OneMachine(Hosts):
    """Hosts that are all addresses of one machine, so that several instances of Postfix can share its loopback."""

    def _build(self) -> None:
        ip("netns", "add", self.namespace(1))
        ip("-n", self.namespace(1), "link", "set", "lo", "up")
        for number in self.numbers:
            ip("-n", self.namespace(1), "address", "add", f"{self.address(number)}/32", "dev", "lo")

    def namespace(self, number: int) -> str:
        return super().namespace(1)


class PodmanMachine:
    """Root's shell on the machine. Only `build` reaches the package sources of the host that runs the tests."""

    def __init__(self, network: OneMachine, init: int, folder: Path) -> None:
        self._network, self._init, self._folder = network, init, folder
        self.directory = folder
        """The shell's working directory."""

    def command(self, script: str, *, online: bool = False) -> list[str]:
        """Return the arguments that run a script, which ends at its first failure."""
        network = [] if online else [f"--net=/run/netns/{self._network.namespace(1)}"]
        settings = self._folder / ("online.conf" if online else "offline.conf")
        variables = [f"PATH={PATH}", f"HOME={self._folder}", f"CONTAINERS_CONF={settings}"]
        enter = ["nsenter", f"--target={self._init}", "--mount", "--pid", *network]
        return [*enter, "env", "-i", f"--chdir={self.directory}", *variables, "bash", "-eo", "pipefail", "-c", script]

    def attempt(self, script: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
        """Run a script that may fail."""
        return _run(self.command(script), stdin, COMMAND_SECONDS)

    def run(self, script: str, stdin: str = "") -> str:
        """Run a script that must succeed, and return its output."""
        print(f"# {script.strip()}", flush=True)
        return _output(self.attempt(script, stdin))

    def build(self, script: str) -> str:
        """Run a script that builds an image. The same build later needs no network, because its layers are cached."""
        print(f"# {script.strip()}", flush=True)
        return _output(_run(self.command(script, online=True), "", BUILD_SECONDS))

    def inspect(self, name: str) -> dict:
        (description,) = json.loads(_output(self.attempt(f"podman inspect {name}")))
        return description

    def import_debian(self, name: str) -> None:
        """Make a minimal Debian 12 with the tests' Python the image of this name, so that no registry is needed."""
        root = self._folder / "base"
        subprocess.run(["cp", "--archive", debian("bookworm", "minimal"), root], check=True)
        from_host("copy_package_settings", root)
        from_host("copy_python", root)
        # Optimizing the C extension would take minutes, and has no bearing on the image.
        variables = [*from_host("package_variables").splitlines(), f"PATH=/usr/local/bin:{PATH}", "CFLAGS=-O0"]
        changes = shlex.join(f"--change=ENV {variable}" for variable in variables)
        _output(self.attempt(f"tar -c -C {root} . | podman import {changes} - {name} && rm -r {root}"))


@contextmanager
def podman_machine(network: OneMachine, folder: Path) -> Iterator[PodmanMachine]:
    storage = folder / "containers"
    storage.mkdir()
    (folder / "offline.conf").write_text(CONTAINERS_CONF.format(netns="bridge"))
    # A build must not add a bridge or firewall rules to the host that runs the tests.
    (folder / "online.conf").write_text(CONTAINERS_CONF.format(netns="host"))
    unshare = ["unshare", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
    plug = Child("Podman's machine", [*unshare, "bash", "-ec", BOOT, str(storage)], folder / "boot.log")
    try:
        eventually(lambda: plug.alive() and (storage / "booted").exists(), what="the machine has booted")
        (init,) = plug.counters.children()
        yield PodmanMachine(network, init.pid, folder)
    finally:
        plug.kill()


def _run(command: list[str], stdin: str, seconds: float) -> subprocess.CompletedProcess[str]:
    return subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=seconds)


def _output(done: subprocess.CompletedProcess[str]) -> str:
    assert done.returncode == 0, f"`{done.args[-1]}` exited with {done.returncode}:\n{done.stdout}{done.stderr}"
    return done.stdout
