"""Checks of an installed program that apply to every installation method, and the installable files of a release."""

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from tests.e2e.machines import Machine
from tests.released.releases import extract

EVERYTHING = """
import importlib, pkgutil, raftcluster, re2, rich, spftrace, webencodings, dns.resolver
from publicsuffixlist import PublicSuffixList
for each in pkgutil.walk_packages(raftcluster.__path__, "raftcluster."):
    if not each.name.endswith(("__main__", "pytest_plugin")):
        importlib.import_module(each.name)
assert re2.search("a+", "baa") and PublicSuffixList().privatesuffix("mx.example.co.uk") == "example.co.uk"
"""
REQUEST = """
exec 3<>/dev/tcp/127.0.0.1/10023
printf 'request=smtpd_access_policy\\nprotocol_state=RCPT\\nclient_address=192.0.2.7\\n\
client_name=out.example.net\\n' >&3
printf 'sender=%s@example.net\\nrecipient=%s@example.test\\n\\n' "$RANDOM" "$0" >&3
head -n 1 <&3
"""


@dataclass(frozen=True)
class BuiltRelease:
    """The files that `build_release` has made in `folder`."""

    folder: Path

    @property
    def command(self) -> Path:
        return self.folder / "venv/bin/raftcluster"

    @property
    def package(self) -> Path:
        return next(self.folder.glob("*.deb"))

    @property
    def artefact(self) -> Path:
        return next(self.folder.glob("unpacked/usr/lib/raftcluster/releases/*"))


def build_release(release: str, folder: Path) -> BuiltRelease:
    """Install a release with the libraries of its time, and let it build its Debian package, which has its artefact."""
    (folder / "source").mkdir(parents=True)
    extract(release, folder / "source")
    run = partial(subprocess.run, check=True, cwd=folder, env=os.environ | {"CFLAGS": "-O0", "PYTHONPATH": ""})
    run([sys.executable, "-m", "venv", "venv"])
    run(["venv/bin/pip", "install", "--quiet", "--constraint=source/constraints.txt", "./source[cli,quarantine,web]"])
    run([folder / "venv/bin/python", "source/debian/build.py", folder])
    built = BuiltRelease(folder)
    run(["dpkg-deb", "--extract", built.package, "unpacked"])
    return built


def check_libraries(machine: Machine, prefix: str) -> None:
    """Every module loads, with the native libraries and the data files."""
    machine.output_of(f"{prefix}/current/venv/bin/python", "-I", "-c", EVERYTHING, timeout=300)


def is_deferred(machine: Machine, recipient: str = "box") -> bool:
    return machine.output_of("bash", "-c", REQUEST, recipient).startswith("action=DEFER")


def unit_property(machine: Machine, name: str, unit: str = "raftcluster") -> str:
    return machine.output_of("systemctl", "show", "-P", name, unit).strip()


def remove_runtime_directory_setting(machine: Machine, unit_file: str) -> None:
    """Make the installed unit like that of 0.9, with which systemd deletes /run/raftcluster at each restart."""
    machine.output_of("sed", "-i", "/^RuntimeDirectoryPreserve=/d", unit_file)
    machine.output_of("systemctl", "daemon-reload")


@contextmanager
def mounted_runtime_directory(machine: Machine) -> Iterator[None]:
    """Mount /run/raftcluster as a worker's container does, and check that it is still the node's after the block."""
    machine.output_of("sh", "-ec", "mkdir -p /run/container; mount --bind /run/raftcluster /run/container")
    before = unit_property(machine, "MainPID")
    yield
    assert unit_property(machine, "MainPID") not in (before, "0"), "the node was not restarted"
    is_same = machine.run("test", "/run/container", "-ef", "/run/raftcluster").returncode == 0
    machine.output_of("umount", "/run/container")
    assert is_same, "the container has lost the folder of the worker socket"
