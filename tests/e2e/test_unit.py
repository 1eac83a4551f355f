"""The unit under systemd, beside Debian's Postfix: order, limits, and what they must allow."""

import re
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from docs.generators import unit_file
from raftcluster.hosts.installation.paths import COMMAND, DIRECTORY, MARKS, OPTIONS, UNIT
from raftcluster.internal.version import VERSION
from tests.e2e.acceptance.manual import Section
from tests.e2e.installed import mounted_runtime_directory, remove_runtime_directory_setting, unit_property
from tests.e2e.machines import Machine
from tests.e2e.site import KEYS, PREFIX, USER, bare, changed
from tests.support.helpers import eventually

pytestmark = pytest.mark.nightly(part="setups")

PROGRAM = f"{PREFIX}/bin/raftcluster"
MAIN_CF = """
compatibility_level = 3.6
myhostname = mx1.test
mydestination = mx1.test
inet_protocols = ipv4
alias_maps =
smtpd_peername_lookup = no
smtpd_authorized_xclient_hosts = 127.0.0.1
smtpd_recipient_restrictions = check_policy_service { unix:raftcluster/policy, default_action=DUNNO }
"""
PREPARE = f"""
install -d -o raftcluster -g postfix -m 750 /var/spool/postfix/raftcluster
install -d -o raftcluster -m 700 /var/backups/raftcluster /etc/writable
usermod -aG {USER} raftcluster
systemctl stop raftcluster
systemctl enable postfix
systemctl daemon-reload
systemctl start boot.target
"""
SETTINGS = f"""
RAFTCLUSTER_OPTIONS='--policy unix:/var/spool/postfix/raftcluster/policy --workers /run/raftcluster/workers \
--workers-group {USER}'
RAFTCLUSTER_READ_GROUP={USER}
RAFTCLUSTER_ALARM_COMMAND='(echo; cat; touch /etc/writable/file 2>&1) | sendmail {USER}'
"""


@pytest.fixture(scope="module")
def machine(tmp_path_factory: pytest.TempPathFactory, artefact: Path) -> Iterator[Machine]:
    """A host on which Postfix and the node were started together, as at boot."""
    with bare(tmp_path_factory.mktemp("unit"), 1, 1, systemd=1) as site:
        login = ["--identity", f"{KEYS}/id", "--user", "root"]
        code, _, errors = site.command("setup", *login, "--artefact", str(artefact), "--name", "mail", "mx1.test")
        assert code == 0, errors
        (host,) = site.machines
        host.write("/etc/resolv.conf", "")
        host.write("/etc/postfix/main.cf", MAIN_CF)
        host.write(OPTIONS, SETTINGS)
        host.write("/etc/systemd/system/boot.target", "[Unit]\nWants=postfix.service raftcluster.service\n")
        host.output_of("sh", "-ec", PREPARE, timeout=240)
        yield host


def test_postfix_starts_after_the_policy_server_is_listening(machine: Machine) -> None:
    ready = int(unit_property(machine, "ActiveEnterTimestampMonotonic"))
    assert unit_property(machine, "Type") == "notify"
    assert 0 < ready <= int(unit_property(machine, "InactiveExitTimestampMonotonic", "postfix@-"))
    words = ["--server=127.0.0.1", "--xclient-addr=192.0.2.7", "--from=a@example.net", f"--to={USER}@mx1.test"]
    assert "<** 450 " in machine.run("swaks", *words, "--helo=example.net", "--quit-after=RCPT").stdout


def test_sandboxed_service_restores_flushed_firewall_rules(machine: Machine) -> None:
    status = machine.output_of("cat", f"/proc/{unit_property(machine, 'MainPID')}/status").splitlines()
    assert {"NoNewPrivs:\t1", "Seccomp:\t2", "CapBnd:\t0000000000001000"} <= set(status)
    machine.output_of("nft", "flush", "ruleset")
    eventually(lambda: "raftcluster_" in machine.output_of("nft", "list", "tables"))


def test_systemd_provides_the_directories_that_the_node_needs(machine: Machine) -> None:
    assert DIRECTORY in unit_property(machine, "RequiresMountsFor").split()
    assert f"RAFTCLUSTER_MARKS={MARKS}" in unit_property(machine, "Environment").split()
    as_the_node_sees_it = f"/proc/{unit_property(machine, 'MainPID')}/root{MARKS}"
    assert machine.output_of("stat", "-c", "%U %a", as_the_node_sees_it) == "raftcluster 755\n"
    machine.output_of("touch", as_the_node_sees_it)  # It is not mounted read-only.


def test_group_members_can_access_the_sockets(machine: Machine) -> None:
    machine.output_of("runuser", "-u", USER, "--", "test", "-w", "/run/raftcluster/workers")
    assert '"leader": "' in machine.output_of("runuser", "-u", USER, "--", PROGRAM, "-C", DIRECTORY, "status", "--json")


def test_scheduled_backups_are_written(machine: Machine) -> None:
    machine.output_of(PROGRAM, "backup", "schedule", "/var/backups/raftcluster")
    eventually(lambda: machine.output_of("ls", "/var/backups/raftcluster"))


def test_scheduling_backups_to_a_tmp_directory_is_rejected(machine: Machine) -> None:
    for folder in ("/var/tmp", "/tmp/backups"):
        assert "systemd deletes it" in machine.run(PROGRAM, "backup", "schedule", folder).stderr


def test_alarm_command_can_send_mail_but_cannot_write_to_etc(machine: Machine) -> None:
    machine.output_of(
        "nft", "table inet other { chain in { type filter hook input priority 0; tcp dport 9777 drop; }; }"
    )
    eventually(lambda: "Read-only file system" in machine.run("cat", f"/var/mail/{USER}").stdout)


def test_status_explains_why_the_service_does_not_answer(machine: Machine) -> None:
    def screen() -> str:
        return machine.run(PROGRAM, "status").stdout

    machine.output_of("kill", "-STOP", unit_property(machine, "MainPID"))
    assert re.search("hangs.*\n1. +mx1.test# systemctl restart raftcluster", screen())
    machine.output_of("systemctl", "stop", "raftcluster")
    assert re.search("is stopped\n1. +mx1.test# systemctl start raftcluster", screen())

    # The program does not even begin, so only systemd knows of the failure.
    machine.output_of(
        "systemctl", "restart", "systemd-journald"
    )  # The host has got its machine id after the journal began.
    drop_in = "/etc/systemd/system/raftcluster.service.d/broken.conf"
    machine.write(drop_in, "[Service]\nRestart=no\nExecStartPre=/bin/sh -c 'echo no licence; sleep 1; exit 3'\n")
    machine.output_of("systemctl", "daemon-reload")
    assert machine.run("systemctl", "start", "raftcluster").returncode
    eventually(lambda: re.search("cannot run.*exit-code.*no licence", screen()))
    machine.output_of("sh", "-c", f"rm {drop_in} && systemctl daemon-reload && systemctl start raftcluster")


def test_node_with_configured_peers_recreates_a_missing_data_directory(machine: Machine) -> None:
    machine.output_of("systemctl", "stop", "raftcluster")
    machine.output_of("mv", DIRECTORY, f"{DIRECTORY}.moved")
    machine.write(OPTIONS, "RAFTCLUSTER_NAME=mail\nRAFTCLUSTER_PEERS=mx1.test\nRAFTCLUSTER_SECRET_FILE=/etc/secret\n")
    machine.output_of(
        "sh", "-c", "head -c 32 /dev/urandom | base64 | install -o raftcluster -m 600 /dev/stdin /etc/secret"
    )
    machine.output_of("systemctl", "start", "--no-block", "raftcluster")
    eventually(lambda: machine.run("test", "-e", f"{DIRECTORY}/VERSION").returncode == 0)


def test_standalone_host_creates_its_data_directory(machine: Machine) -> None:
    machine.output_of("systemctl", "stop", "raftcluster")
    machine.output_of("mv", DIRECTORY, f"{DIRECTORY}.former")
    machine.write(OPTIONS, "RAFTCLUSTER_NAME=mail\nRAFTCLUSTER_STANDALONE=yes\n")
    machine.output_of("systemctl", "start", "raftcluster")
    assert machine.run("test", "-e", f"{DIRECTORY}/VERSION").returncode == 0


def test_documented_pip_installation_sets_up_the_sandboxed_service(tmp_path: Path, artefact: Path) -> None:
    page = (Path(__file__).parents[2] / "docs/cluster/install.md").read_text()
    section = page[page.index("## pip") : page.index("## The service")]
    commands = "\n".join(line.removeprefix("mx1# ") for line in section.splitlines() if line.startswith("mx1# "))
    # The host reaches no package index. So it takes the tests' Python, and installs wheels, which need no compiler.
    _, commands = commands.split("apt install gcc libc6-dev\n")
    commands = commands.replace("python3.15 -m venv", f"{sys.executable} -m venv")
    commands = commands.replace("'/usr/src/raftcluster[", f"--no-index --find-links {artefact}/wheels 'raftcluster[")
    with bare(tmp_path, 1, 1, systemd=1) as site:
        (host,) = site.machines
        host.write("/etc/resolv.conf", "")
        host.write("/usr/src/raftcluster/examples/raftcluster.service", unit_file.FILE.read_text())
        host.output_of("sh", "-ec", commands, timeout=240)
        roster = (Path(__file__).parents[2] / "docs/cluster/forming.md").read_text()
        (installation,) = re.findall(r"(?m)^ +(install .*secret)$", roster)
        host.output_of("sh", "-ec", f"cd /root; head -c 32 /dev/urandom | base64 >raftcluster.secret; {installation}")
        secret = installation.split()[-1]
        host.write(OPTIONS, f"RAFTCLUSTER_NAME=mail\nRAFTCLUSTER_PEERS=mx1.test\nRAFTCLUSTER_SECRET_FILE={secret}\n")
        host.output_of("systemctl", "start", "raftcluster")
        eventually(lambda: host.run(COMMAND, "health").returncode == 0)
        assert host.output_of("stat", "-c", "%U", f"/proc/{unit_property(host, 'MainPID')}") == "raftcluster\n"
        assert "raftcluster_" in host.output_of("nft", "list", "tables")

        # The manual's upgrade replaces the unit before the restart.
        remove_runtime_directory_setting(host, UNIT)
        upgrade = Section("docs/cluster/upgrade.md", "Hosts with the Debian package or pip").block("daemon-reload")
        with mounted_runtime_directory(host):
            host.output_of("sh", "-ec", "\n".join([*upgrade, "systemctl restart raftcluster"]))

        # A service that cannot read its secret logs the command that lets it.
        host.output_of("chgrp", "root", secret)
        assert host.run("systemctl", "restart", "raftcluster").returncode != 0
        copy = f"{secret}.raftcluster"
        remedy = f"test ! -e {copy} && install -g raftcluster -m 640 {secret} {copy}"
        journal = ["journalctl", "--merge", "-o", "cat"]  # The host has got its machine id after the journal began.
        eventually(lambda: "cannot be read" in host.output_of(*journal), what="the service has logged its error")
        assert f"`{remedy}`" in host.output_of(*journal)
        host.output_of("sed", "-i", f"s|{secret}|{copy}|", OPTIONS)
        host.output_of("sh", "-ec", f"{remedy}; systemctl reset-failed raftcluster; systemctl restart raftcluster")
        eventually(lambda: host.run(COMMAND, "health").returncode == 0)


def test_socket_folder_survives_upgrades_and_restarts_but_not_uninstalling(tmp_path: Path, artefact: Path) -> None:
    newer = changed(artefact, tmp_path / "newer", "raftcluster/internal/version.py", VERSION, "99.0")
    with bare(tmp_path, 1, 1, systemd=1) as site:
        login = ["--identity", f"{KEYS}/id", "--user", "root"]
        code, _, errors = site.command("setup", *login, "--artefact", str(artefact), "--name", "mail", "mx1.test")
        assert code == 0, errors
        (host,) = site.machines
        remove_runtime_directory_setting(host, UNIT)
        host.write(f"{PREFIX}/arranged", "the digest of an earlier release's files\n")
        host.output_of("chmod", "640", UNIT)

        with mounted_runtime_directory(host):
            code, _, errors = site.command("push", *login, "--artefact", str(newer), "--upgrade", "mx1.test")
            assert code == 0, errors
        assert host.output_of("stat", "-c", "%a", UNIT) == "640\n"
        with mounted_runtime_directory(host):
            host.output_of("sh", "-ec", "systemctl stop raftcluster; systemctl start raftcluster")

        host.output_of(PROGRAM, "destroy", "--every-node", "--confirm", "mail", timeout=120)
        eventually(lambda: host.run("test", "-e", PREFIX).returncode != 0)
        assert host.run("test", "-e", "/run/raftcluster").returncode != 0


def test_systemd_unit_stops_cleanly_when_its_node_is_removed(tmp_path: Path, artefact: Path) -> None:
    with bare(tmp_path, 2, 2, systemd=2) as site:
        login = ["--identity", f"{KEYS}/id", "--user", "root", "--artefact", str(artefact)]
        code, _, errors = site.command("setup", *login, "--name", "mail", *site.names)
        assert code == 0, errors
        member, removed = site.machines
        member.output_of(PROGRAM, "members", "remove", "mx2.test", timeout=120)
        eventually(lambda: unit_property(removed, "ActiveState") in ("inactive", "failed"))
        assert unit_property(removed, "ActiveState") == "inactive"

        # After a further start, as at a reboot, the node stops again, and the unit has not failed.
        removed.output_of("systemctl", "start", "raftcluster")
        eventually(lambda: unit_property(removed, "ActiveState") in ("inactive", "failed"))
        assert (unit_property(removed, "ActiveState"), unit_property(removed, "Result")) == ("inactive", "success")
        assert "was removed" in removed.run(PROGRAM, "status").stdout

        # A push must not take that for a successful start.
        code, printed, errors = site.command("push", *login, *site.names)
        assert code != 0
        assert "the node does not start: it was removed" in f"{printed}{errors}"
        eventually(lambda: unit_property(removed, "ActiveState") == "inactive")
        removed.output_of(PROGRAM, "destroy", "--this-host", "--keep-software", "--confirm", "mail")
        assert unit_property(removed, "ActiveState") == "inactive"
