"""An upgrade keeps the libraries of a node's application, and stops no node whose application it cannot load."""

import json
import re
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

from raftcluster.hosts.installation.paths import OPTIONS
from raftcluster.internal.version import VERSION
from tests.e2e.installed import BuiltRelease, unit_property
from tests.e2e.machines import Machine
from tests.e2e.site import KEYS, PREFIX, bare, changed
from tests.support.helpers import eventually
from tests.support.wheels import library_wheel

pytestmark = [pytest.mark.nightly(part="setups"), pytest.mark.timeout(1800)]

APP = """
import os
import tax_rates

assert os.getuid() != 0 and os.environ["SHOP"] == "open"
app = {}
"""
Upgrade = Callable[[], tuple[int, str]]
"""Upgrades the host, and returns the exit code and the output."""


def check_upgrades(machine: Machine, prefix: str, folder: Path, to_this: Upgrade, to_rebuilt: Upgrade) -> None:
    """Give the node of the last release an application, and upgrade it twice."""

    def pip_install(python: str) -> None:
        machine.output_of(python, "-m", "pip", "install", "--no-index", f"/root/{wheel.name}", timeout=300)

    def state() -> tuple[str, str]:
        return unit_property(machine, "MainPID"), machine.output_of("readlink", f"{prefix}/current")

    def refusal(upgrade: Upgrade) -> str:
        before = state()
        code, said = upgrade()
        print(said)
        assert code != 0
        assert state() == before
        return said

    def assert_succeeds(upgrade: Upgrade) -> None:
        pid, release = state()
        code, said = upgrade()
        assert code == 0, said
        assert state()[0] not in (pid, "0")
        assert state()[1] != release
        eventually(lambda: running_version() == VERSION, what="the node runs this version")

    def running_version() -> str:
        status = machine.output_of(f"{prefix}/current/venv/bin/raftcluster", "status", "--json", timeout=120)
        return str(json.loads(status)["members"][0]["version"])

    wheel = library_wheel(folder)
    machine.copy(wheel, f"/root/{wheel.name}")
    pip_install(f"{prefix}/current/venv/bin/python")
    machine.write("/opt/shop/shop.py", APP)
    machine.write(OPTIONS, "RAFTCLUSTER_APP=shop:app\nPYTHONPATH=/opt/shop\n")
    machine.write("/etc/systemd/system/raftcluster.service.d/shop.conf", "[Service]\nEnvironment=SHOP=open\n")
    machine.output_of("sh", "-ec", "systemctl daemon-reload; systemctl restart raftcluster", timeout=300)

    # 3.0 has the library inside its release.
    (python,) = re.findall(r"tax-rates 1\.0 \(install them again with (\S+) -m pip", refusal(to_this))[:1]
    pip_install(python)
    assert_succeeds(to_this)

    machine.write("/opt/shop/shop.py", f"import customs\n{APP}")
    assert "No module named 'customs'" in refusal(to_rebuilt)
    machine.write("/opt/shop/shop.py", APP)
    assert_succeeds(to_rebuilt)
    assert "tax-rates" in machine.output_of(f"{prefix}/current/venv/bin/python", "-m", "pip", "list", timeout=300)


def with_another_release_id(package: Path, folder: Path) -> Path:
    """Return a package that a host takes for another build, at a fraction of a build's cost."""
    tree, rebuilt = folder / "tree", folder / "rebuilt.deb"
    subprocess.run(["dpkg-deb", "--raw-extract", package, tree], check=True)
    (release,) = tree.glob("usr/lib/raftcluster/releases/*")
    release.rename(release.with_name("rebuilt"))
    for file in (tree / "DEBIAN/postinst", tree / "DEBIAN/md5sums"):
        file.write_text(file.read_text().replace(release.name, "rebuilt"))
    subprocess.run(["dpkg-deb", "-Znone", "--build", tree, rebuilt], check=True)
    return rebuilt


def test_package_upgrades_a_node_with_an_application(tmp_path: Path, package: Path, released: BuiltRelease) -> None:
    with bare(tmp_path, 1, 1, systemd=1) as site:
        (machine,) = site.machines

        def install(file: Path) -> tuple[int, str]:
            machine.copy(file, "/root/package.deb")
            words = ["--force-confold", "--install", "/root/package.deb"]
            if "half-configured" in machine.run("dpkg", "--status", "raftcluster").stdout:
                words = ["--configure", "raftcluster"]
            done = machine.run("dpkg", *words, timeout=600)
            return done.returncode, done.stdout + done.stderr

        machine.output_of("rm", "-f", "/usr/sbin/policy-rc.d")
        code, said = install(released.package)
        assert code == 0, said
        machine.output_of("raftcluster", "init", "--name", "mail", "--node", "mx1", timeout=300)
        rebuilt = with_another_release_id(package, tmp_path)
        check_upgrades(machine, "/usr/lib/raftcluster", tmp_path, lambda: install(package), lambda: install(rebuilt))

        announced = int(machine.output_of("dpkg-query", "--show", "--showformat=${Installed-Size}", "raftcluster"))
        used = int(machine.output_of("du", "-sk", "/usr/lib/raftcluster").split()[0])
        print(f"{announced} KiB announced, {used} KiB used")
        assert used == pytest.approx(announced, rel=0.2)
        machine.output_of("sh", "-ec", "dpkg --remove raftcluster; test ! -e /usr/lib/raftcluster", timeout=300)


def test_push_upgrades_a_node_with_an_application(tmp_path: Path, artefact: Path, released: BuiltRelease) -> None:
    login = ["--identity", f"{KEYS}/id", "--user", "root"]
    with bare(tmp_path, 1, 1, systemd=1) as site:

        def push(folder: Path) -> tuple[int, str]:
            code, _, said = site.command("push", *login, "--artefact", str(folder), "--upgrade", *site.names)
            return code, said

        code, _, said = site.command(
            "setup", *login, "--artefact", str(released.artefact), "--name", "mail", *site.names
        )
        assert code == 0, said
        rebuilt = changed(artefact, tmp_path / "rebuilt", "raftcluster/internal/version.py", "VERSION =", "VERSION  =")
        check_upgrades(site.machines[0], PREFIX, tmp_path, lambda: push(artefact), lambda: push(rebuilt))
