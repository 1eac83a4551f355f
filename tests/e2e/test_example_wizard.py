"""examples/wizard takes hosts with sshd and systemd through a cluster's whole life, from one of them."""

import sys
import sysconfig
import zipfile
from pathlib import Path

import pytest

from tests.e2e.daemons import ssh
from tests.e2e.machines import Machine
from tests.e2e.node import READY_SECONDS
from tests.e2e.site import PASSWORD, SECONDS, USER, SshSite, bare
from tests.support.checkout import ROOT
from tests.support.helpers import eventually

RELEASE = "/root/release"
PYTHON = "/opt/gateway/bin/python"
CLIENT = "import raftcluster; client = raftcluster.Client('/var/lib/gateway/node')"


def wheel_of_this_environment(folder: Path) -> Path:
    """Return a wheel that makes the tests' packages importable, because the hosts reach no package index."""
    file = folder / "product-1-py3-none-any.whl"
    with zipfile.ZipFile(file, "w") as wheel:
        wheel.writestr("product.pth", f"import site; site.addsitedir({sysconfig.get_path('purelib')!r})\n")
        wheel.writestr("product-1.dist-info/METADATA", "Metadata-Version: 2.1\nName: product\nVersion: 1\n")
        wheel.writestr("product-1.dist-info/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n")
        wheel.writestr("product-1.dist-info/RECORD", "")
    return file


def install_first_host(site: SshSite) -> Machine:
    """Install the product on the first host, as the README says."""
    first = site.machines[0]
    for machine in site.machines:
        machine.write("/root/.bashrc", "")  # It may select a Python in /root, which the service's user cannot run.
        machine.output_of("ln", "-sfn", str(Path(sys.executable).resolve()), "/usr/sbin/python3.15")
    first.output_of("cp", "-r", str(ROOT / "examples/wizard"), RELEASE)
    first.output_of("mkdir", f"{RELEASE}/wheels")
    wheel = wheel_of_this_environment(site.folder)
    first.copy(wheel, f"{RELEASE}/wheels/{wheel.name}")
    first.output_of("sh", f"{RELEASE}/install.sh", "mx1.test", timeout=SECONDS)
    wait_for(first, "client.cluster.state()", "standalone")
    return first


def wizard(machine: Machine, line: str, *typed: str) -> str:
    """Take a step without a terminal, so that the password is read from standard input, too."""
    words = ["setsid", "--wait", PYTHON, f"{RELEASE}/wizard.py", *line.split()]
    return machine.output_of(*words, stdin="".join(f"{each}\n" for each in typed), timeout=SECONDS)


def wait_for(machine: Machine, expression: str, expected: str) -> None:
    program = f"{CLIENT}; print({expression})"
    eventually(lambda: machine.run(PYTHON, "-c", program).stdout.strip() == expected, 3 * READY_SECONDS)


def upgrade(first: Machine, version: str, options: str = "", *typed: str) -> None:
    first.output_of("sed", "-i", f's|gateway/[0-9.]*"$|gateway/{version}"|', f"{RELEASE}/gateway.py")
    wizard(first, f"upgrade {options}", *typed)
    wait_for(first, "{each['product'] for each in client.status()['members']}", str({f"gateway/{version}"}))


@pytest.mark.nightly
def test_host_is_added_upgraded_and_removed_with_a_password_and_sudo(tmp_path: Path) -> None:
    with bare(tmp_path, 2, 0, systemd=2) as site:
        first = install_first_host(site)
        login = f"--user {USER} --ask-pass"
        assert "the key of mx2.test?" in wizard(first, f"add mx2.test {login}", PASSWORD, "y", "y")
        upgrade(first, "1.1", login, PASSWORD)
        wait_for(first, "client.cluster.state()", "member")
        wizard(first, "remove mx2.test")
        wait_for(site.machines[1], "client.cluster.state()", "standalone")


@pytest.mark.nightly
def test_detected_hosts_form_a_cluster_and_dismantle_it_with_a_key(tmp_path: Path) -> None:
    with bare(tmp_path, 3, 0, systemd=3) as site:
        first = install_first_host(site)
        third = site.machines[2]
        first.write("/root/.ssh/config", "IdentityFile /root/.ssh/key\n", "600")
        first.write("/root/.ssh/key", (tmp_path / "id").read_text(), "600")
        first.write("/root/.ssh/known_hosts", ssh.known(site.keys))
        nodes = "".join(f" node {{\n ring0_addr: {name}\n }}\n" for name in site.names)
        first.write("/etc/corosync/corosync.conf", f"nodelist {{\n{nodes}}}\n")
        upgrade(first, "1.1")  # A host that is alone has nobody to wait for.

        assert "Add mx2.test, mx3.test?" in wizard(first, "add", "y")
        wizard(first, "remove mx3.test")
        wait_for(third, "client.cluster.state()", "standalone")
        third.output_of(PYTHON, "-c", f"{CLIENT}; client.config.set('own/setting', 1)")
        assert "own/setting" in wizard(first, "add", "y", "n")
        wait_for(third, "client.config.keys('own/')", "['own/setting']")
        wizard(first, "add", "y", "y")

        upgrade(first, "1.2")
        shown = [f"{name} voter up gateway/1.2" for name in site.names]
        eventually(lambda: wizard(first, "show").replace("leader", "voter").splitlines() == shown, READY_SECONDS)
        wizard(first, "dismantle", "y")
        for machine in site.machines:
            wait_for(machine, "client.cluster.state()", "standalone")
