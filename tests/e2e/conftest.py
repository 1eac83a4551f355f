"""Fixtures of the end-to-end tests: hosts, the machine's log socket, and what is built or installed only once."""

import os
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import closing
from functools import partial
from pathlib import Path

import pytest

from raftcluster.hosts.installation import own_wheel
from tests.chaos.network import Network
from tests.e2e.daemons.postfix import SystemLog
from tests.e2e.hosts import Hosts
from tests.e2e.installed import BuiltRelease, build_release
from tests.e2e.member_process import Process
from tests.e2e.providers import Providers
from tests.released.releases import PREDECESSOR, install
from tests.support import checkout
from tests.support.helpers import SEED, free_ports
from tests.support.made_once import MakeOnce
from tests.support.name_server import NameServer

LONGEST = (
    "test_mixed_versions.py",
    "test_setup.py",
    "test_quickstart.py",
    "test_stories.py",
    "test_histories.py",
    "test_power_loss.py",
    "test_live_benchmark.py",
    "test_replay.py",
    "test_slow_link.py",
    "test_web_service.py",
)


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Begin with the longest files, so that no worker is left alone with one at the end."""
    first = {Path(__file__).with_name(name): rank for rank, name in enumerate(LONGEST)}
    items.sort(key=lambda item: first.get(item.path, len(first)))


@pytest.fixture
def hosts() -> Iterator[Hosts]:
    """Three hosts, taken down whatever happens."""
    with Hosts(3) as three:
        yield three


@pytest.fixture
def network(tmp_path: Path) -> Iterator[Network]:
    """Three hosts whose lines can be long, lossy or thin."""
    with Network(3, tmp_path, SEED) as three:
        yield three


@pytest.fixture
def providers(network: Network, tmp_path: Path) -> Iterator[Providers]:
    """The nodes of those hosts, which have not formed a cluster yet."""
    with closing(Providers(network, tmp_path)) as three:
        yield three


@pytest.fixture
def names(hosts: Hosts, monkeypatch: pytest.MonkeyPatch) -> Iterator[NameServer]:
    """The name server of the first host: `ip netns` gives the mail server its resolv.conf."""
    with hosts.inside(1):
        server = NameServer(port=53)
    monkeypatch.setenv("RAFTCLUSTER_NAMESERVERS", server.address)
    folder = Path("/etc/netns", hosts.namespace(1))
    folder.mkdir(parents=True)
    (folder / "resolv.conf").write_text("nameserver 127.0.0.1\n")
    with server:
        yield server
    shutil.rmtree(folder)


@pytest.fixture(scope="session")
def system_log() -> Iterator[SystemLog]:
    log = SystemLog()
    yield log
    log.close()


@pytest.fixture(scope="session")
def artefact(make_once: MakeOnce) -> Path:
    """The wheelhouse of this checkout, built as a user builds it: in a plain venv, and with an empty pip cache.

    The tests' own environment has newer build tools, and its cache has wheels that the index offers only as source.
    """

    def build(folder: Path) -> None:
        env = {**os.environ, "PIP_CACHE_DIR": str(folder / "cache")}
        run = partial(subprocess.run, check=True, timeout=280, stdout=subprocess.DEVNULL, cwd=folder, env=env)
        run([sys.executable, "-m", "venv", "venv"])
        options = ["--no-cache-dir", "--no-compile", f"--constraint={checkout.ROOT / 'constraints.txt'}"]
        run([folder / "venv/bin/pip", "install", *options, f"{own_wheel.pack(folder)}[cli,quarantine,web]"])
        run([folder / "venv/bin/raftcluster", "artefact", "wheels"])

    return make_once("artefact", build) / "wheels"


@pytest.fixture(scope="session")
def package(make_once: MakeOnce) -> Path:
    """The Debian package at $RAFTCLUSTER_PACKAGE, or else one that is built from this checkout."""
    if given := os.environ.get("RAFTCLUSTER_PACKAGE"):
        return Path(given)
    command = [sys.executable, checkout.ROOT / "debian/build.py"]
    (file,) = make_once("package", lambda folder: subprocess.run([*command, folder], check=True)).glob("*.deb")
    return file


@pytest.fixture(scope="session")
def released(make_once: MakeOnce) -> BuiltRelease:
    """The Debian package and the artefact of the last release."""
    return BuiltRelease(make_once("built-release", partial(build_release, PREDECESSOR)))


@pytest.fixture(scope="session")
def installed(make_once: MakeOnce) -> Callable[[str], Path]:
    """Give the folder of a release, which all workers share and no test may change. It is thus compiled only once."""
    return lambda release: make_once(f"release-{release}", partial(install, release))


@pytest.fixture
def nodes(tmp_path: Path) -> Iterator[list[Process]]:
    three = [Process(tmp_path / f"mx{n}", port) for n, port in enumerate(free_ports(3), 1)]
    yield three
    for node in three:
        for child in node.children:
            child.kill()
