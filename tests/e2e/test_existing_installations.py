"""`setup` and `push` on hosts that already have the Debian package, an installation by pip, or a data directory."""

import shutil
import sys
from pathlib import Path

import pytest

from docs.generators import unit_file
from raftcluster.hosts.installation.artefact import seal
from raftcluster.hosts.installation.paths import COMMAND, DIRECTORY, OPTIONS, PACKAGE_COMMAND, UNIT
from raftcluster.internal.version import VERSION
from tests.e2e.acceptance.manual import Section
from tests.e2e.installed import is_deferred, unit_property
from tests.e2e.machines import Machine, debian
from tests.e2e.site import KEYS, PREFIX, bare
from tests.support.helpers import eventually

pytestmark = [pytest.mark.nightly(part="setups"), pytest.mark.timeout(900)]

BY_PIP = """
"$1" -m venv /usr/local/lib/raftcluster
/usr/local/lib/raftcluster/bin/pip install --no-index --find-links "$0/wheels" raftcluster
ln -s /usr/local/lib/raftcluster/bin/raftcluster /usr/local/bin/
useradd --system --user-group raftcluster
install -d -o raftcluster -g raftcluster /var/lib/raftcluster-files
"""


def options(artefact: Path) -> list[str]:
    return ["--identity", f"{KEYS}/id", "--user", "root", "--artefact", str(artefact)]


def install_package(machine: Machine, package: Path) -> str:
    machine.copy(package, "/root/package.deb")
    return machine.output_of("sh", "-c", "dpkg --force-confold -i /root/package.deb 2>&1", timeout=600)


def exists(machine: Machine, path: str) -> bool:
    return machine.run("test", "-e", path).returncode == 0


def test_setup_reuses_existing_debian_and_pip_installations(tmp_path: Path, artefact: Path, package: Path) -> None:
    with bare(tmp_path, 3, 3, systemd=2, roots=[debian("bookworm")] * 2) as site:
        without_systemd, packaged, by_pip = site.machines
        install_package(without_systemd, package)
        install_package(packaged, package)
        by_pip.output_of("sh", "-ec", BY_PIP, str(artefact), sys.executable, timeout=600)
        by_pip.write(UNIT, unit_file.text())
        by_pip.write(OPTIONS, "RAFTCLUSTER_NAMESERVERS=none\n")
        packaged.output_of("chmod", "600", OPTIONS)
        setup = ["setup", *options(artefact), "--name", "mail", "--policy", "inet:0.0.0.0:10023", *site.names]

        # One host's service is for another data directory, so no host is changed.
        by_pip.write(f"{UNIT}.d/other.conf", f"[Service]\nExecStart=\nExecStart={COMMAND} -C /srv/other serve\n")
        code, told, said = site.command(*setup)
        assert code == 17, said
        assert "give -C /srv/other" in said
        assert [each["done"] for each in told["hosts"]] == [[]] * 3
        by_pip.output_of("rm", "-r", f"{UNIT}.d")

        code, told, said = site.command(*setup)
        assert code == 0, said
        assert [each["done"] for each in told["hosts"]] == [["join", "start", "verify"]] * 3
        assert told["hosts"][1]["artefact"] in packaged.output_of(PACKAGE_COMMAND, "version")
        assert told["hosts"][2]["artefact"] is None
        assert "mx3.test  warning: it keeps the settings" in said
        assert "--policy inet:0.0.0.0:10023" in packaged.output_of("cat", OPTIONS)
        assert packaged.output_of("stat", "-c", "%a", OPTIONS) == "600\n"
        assert [is_deferred(each) for each in site.machines] == [True] * 3

        # Neither a repetition nor an upgrade touches the nodes.
        pid = unit_property(packaged, "MainPID")
        assert site.command(*setup)[0] == 0
        assert site.command("push", *options(artefact), "--upgrade", *site.names)[0] == 0
        newer = shutil.copytree(artefact, tmp_path / "newer")
        (wheel,) = newer.glob("wheels/raftcluster-*")
        wheel.rename(wheel.with_name(wheel.name.replace(VERSION, "99.0")))
        seal(newer)
        code, told, said = site.command("push", *options(newer), "--upgrade", *site.names)
        assert code == 17, said
        assert f"mx2.test has version {VERSION} from another installation" in said
        assert unit_property(packaged, "MainPID") == pid
        assert [exists(each, PREFIX) for each in site.machines] == [False] * 3
        assert not exists(packaged, UNIT)

        packaged.output_of(PACKAGE_COMMAND, "destroy", "--every-node", "--confirm", "mail", timeout=120)
        eventually(lambda: not exists(packaged, f"{DIRECTORY}/VERSION"))
        code, told, said = site.command("push", *options(artefact), "--remove", "mx2.test")
        assert "the Debian package stays" in said
        assert unit_property(packaged, "UnitFileState") == "enabled"


def test_node_keeps_running_when_raftcluster_is_installed_twice(tmp_path: Path, artefact: Path, package: Path) -> None:
    with bare(tmp_path, 2, 2, systemd=2, roots=[debian("bookworm")] * 2) as site:
        first, second = site.machines
        second.output_of("sh", "-ec", f"mkdir -m 750 /srv/data; ln -s /srv/data {DIRECTORY}")
        setup = ["setup", *options(artefact), "--name", "mail", "--policy", "inet:0.0.0.0:10023", *site.names]
        code, _, said = site.command(*setup)
        assert code == 0, said
        for machine in site.machines:
            assert "Hosts with two installations" in install_package(machine, package)
        code, _, said = site.command(*setup)
        assert code == 0, said
        assert "upgrading the Debian package does not upgrade it" in said

        # A purge of the unused package leaves the node alone.
        first.output_of("dpkg", "--purge", "raftcluster", timeout=120)
        assert unit_property(first, "ActiveState") == "active"
        assert exists(first, f"{DIRECTORY}/node.json")
        assert "--policy" in first.output_of("cat", OPTIONS)
        install_package(first, package)

        # The manual's commands hand the node over to the package.
        handover = Section("docs/cluster/upgrade.md", "Hosts with two installations").block("daemon-reload")
        second.output_of("sh", "-ec", "\n".join(handover), timeout=240)
        code, _, said = site.command(*setup)
        assert code == 0, said
        assert "mx2.test  uses the Debian package" in said

        # A purge deletes the node behind a link, and keeps the owner of the backups.
        second.output_of("install", "-d", "-o", "raftcluster", "-m", "700", "/var/backups/raftcluster")
        second.output_of("dpkg", "--purge", "raftcluster", timeout=120)
        assert second.output_of("find", "/srv/data", "-printf", "%p %u %m") == "/srv/data root 750"
        assert second.output_of("stat", "-c", "%U", "/var/backups/raftcluster") == "raftcluster\n"

        # The removal of the pushed program leaves the package complete.
        first.output_of("systemctl", "stop", "raftcluster", timeout=120)
        first.output_of(COMMAND, "destroy", "--this-host", "--confirm", "mail", timeout=120)
        eventually(lambda: not exists(first, PREFIX))
        assert unit_property(first, "UnitFileState") == "enabled"
        assert exists(first, OPTIONS)
        first.output_of("id", "raftcluster")
