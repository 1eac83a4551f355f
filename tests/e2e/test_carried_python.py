"""The Python in an artefact needs nothing of the machine that has packed it, and behaves like the host's own."""

import shutil
import sys
from pathlib import Path

import pytest
import trustme

from tests.e2e.acceptance.layers import Layer, from_host
from tests.e2e.installed import check_libraries, is_deferred, unit_property
from tests.e2e.machines import debian
from tests.e2e.site import KEYS, PREFIX, bare
from tests.support import checkout
from tests.support.helpers import eventually

pytestmark = [pytest.mark.nightly(part="setups"), pytest.mark.timeout(1200)]

PYTHON = f"{PREFIX}/current/venv/bin/python"
LOGIN = ["--identity", f"{KEYS}/id", "--user", "root"]
OWN_PROGRAM = """
import ssl, raftcluster

raftcluster.init("/root/own", cluster="own", node="mx2", listen="127.0.0.1:19777", firewall=False)
with raftcluster.ServiceProcess("/root/own", nameservers="none") as service:
    service.worker.config.set("banner", "hello")
for root in ssl.create_default_context().get_ca_certs():
    print(dict(each[0] for each in root["subject"])["organizationName"])
"""


def test_member_without_python_pushes_offline_and_runs_programs(tmp_path: Path, artefact: Path) -> None:
    with bare(tmp_path, 2, 2, systemd=2, roots=[debian("bookworm")] * 2) as site:
        first, second = site.machines
        assert first.run("sh", "-c", "command -v python3").returncode != 0
        code, told, said = site.command("setup", *LOGIN, "--artefact", str(artefact), "--name", "mail", "mx1.test")
        assert code == 0, said
        for name in ("id", "known_hosts"):
            first.write(f"{KEYS}/{name}", site.admin.output_of("cat", f"{KEYS}/{name}"), "600")
        first.output_of(f"{PREFIX}/bin/raftcluster", *site.words("push", *LOGIN, "mx2.test")[1:], timeout=600)
        assert told["artefact"] in second.output_of(f"{PREFIX}/bin/raftcluster", "version")
        eventually(lambda: is_deferred(second))

        # OpenSSL would load its configuration from the workstation's folder, which anyone may own here.
        assert second.run("grep", "-rlF", f"{sys.base_prefix}/ssl", f"{PREFIX}/current/python").stdout == ""
        assert "Python Software Foundation" in second.output_of("grep", "-rh", "", f"{PREFIX}/current/python/licenses")

        root = trustme.CA(organization_name="the host's root")
        second.write("/etc/ssl/certs/ca-certificates.crt", root.cert_pem.bytes().decode())
        second.write("/root/own.py", OWN_PROGRAM)
        second.output_of("systemctl", "stop", "raftcluster", timeout=120)
        assert second.output_of("env", "-i", PYTHON, "/root/own.py", timeout=120) == "the host's root\n"


def test_python_of_a_newer_distribution_runs_on_older_hosts(tmp_path: Path) -> None:
    """The workstation has Debian 14's own Python, no compiler, and a temporary folder that is mounted noexec."""
    workstation = Layer(tmp_path, debian("forky", "python"))
    from_host("copy_package_settings", workstation.files)
    for path in checkout.files():
        (workstation.files / "src" / path).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(checkout.ROOT / path, workstation.files / "src" / path)
    workstation.run(
        "python3 -m venv /venv",
        "/venv/bin/pip install --quiet --constraint /src/constraints.txt /src",
        "mount -o remount,noexec /tmp",
        "/venv/bin/raftcluster artefact /artefact",
    )
    (tmp_path / "site").mkdir()
    with bare(tmp_path / "site", 2, 2, systemd=2, roots=[debian("bookworm"), debian("forky", "python")]) as site:
        artefact = str(workstation.files / "artefact")
        code, _, said = site.command("setup", *LOGIN, "--artefact", artefact, "--name", "mail", *site.names)
        assert code == 0, said
        for machine, has_old_glibc in zip(site.machines, (True, False), strict=True):
            check_libraries(machine, PREFIX)
            eventually(lambda machine=machine: is_deferred(machine))
            mapped = machine.output_of("cat", f"/proc/{unit_property(machine, 'MainPID')}/maps")
            assert ("/python/lib/libc.so.6" in mapped) == has_old_glibc
            assert {"libc6", "libssl3t64"} <= {*machine.output_of("ls", f"{PREFIX}/current/python/licenses").split()}
