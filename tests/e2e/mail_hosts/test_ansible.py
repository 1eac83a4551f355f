"""The manual's play on three hosts, with real Ansible, the Debian package, systemd and Postfix.

Afterwards the cluster is destroyed and the package is purged.
"""

import json
import os
import re
import subprocess
import time
from pathlib import Path

import pytest

from raftcluster.hosts.installation.paths import DIRECTORY, FILES
from tests.e2e.installed import unit_property
from tests.e2e.machines import Machine
from tests.e2e.quarantine_lines import MARKED_BY_SENDER, MASTER_LINES
from tests.e2e.site import KEYS, SshSite, bare
from tests.support.checkout import ROOT
from tests.support.helpers import eventually

pytestmark = pytest.mark.nightly(part="mail-hosts")

PAGE = ROOT / "examples" / "ansible" / "README.md"
FOLDER = "/root/play"
MAIN_CF = """
compatibility_level = 3.6
myhostname = mail.example.org
mydestination =
relay_domains = example.org
defer_transports = relay
inet_protocols = ipv4
alias_maps =
smtpd_peername_lookup = no
"""
INVENTORY = f"""
[mx]
mx[1:3].test
[mx:vars]
ansible_pipelining=true
ansible_python_interpreter=/usr/bin/python3
ansible_ssh_private_key_file={KEYS}/id
ansible_ssh_common_args=-oUserKnownHostsFile={KEYS}/known_hosts
"""


def documented() -> tuple[Path, str, str]:
    """The play that the manual links to, and its commands that make the secret and run the play."""
    page = PAGE.read_text()
    (link,) = re.findall(r"\]\((\S+\.yml)\)", page)
    secret, play = page.split("```")[1].removeprefix("sh").strip().splitlines()
    return PAGE.parent / link, secret, play


def changes(site: SshSite, command: str) -> list[int]:
    """Run the play; the number of changed tasks on each host."""
    start, log = time.monotonic(), site.folder / "ansible.log"
    words = site.admin.command(["env", "LC_ALL=C.UTF-8", "sh", "-c", f"cd {FOLDER} && {command}"])
    with log.open("w") as output:
        done = subprocess.run(words, stdin=subprocess.DEVNULL, stdout=output, stderr=output, timeout=900)
    assert done.returncode == 0, log.read_text()
    recap = log.read_text().partition("PLAY RECAP")[2].lstrip(" *")
    print(f"{recap}in {time.monotonic() - start:.0f} s, load {os.getloadavg()[0]:.1f}")
    return [int(each) for each in re.findall(r" changed=(\d+) ", recap)]


def answer(machine: Machine, recipient: str, *more: str) -> str:
    """Postfix's code for a recipient."""
    words = ["--server=127.0.0.1", "--helo=example.net", "--from=a@example.net", f"--to={recipient}@example.org"]
    found = re.search(r"RCPT TO.*\n<.. (\d+)", machine.run("swaks", *words, *(more or ["--quit-after=RCPT"])).stdout)
    return found[1] if found else ""


def check_tables(site: SshSite, valid: str) -> None:
    for machine in site.machines:
        assert (answer(machine, valid), answer(machine, "unknown")) == ("250", "550"), machine.name


def test_documented_playbook_sets_up_a_working_cluster(package: Path, tmp_path: Path) -> None:
    play, make_secret, command = documented()
    with bare(tmp_path, 3, 3, systemd=3) as site:
        first, _, last = site.machines
        for machine in site.machines:
            machine.write("/etc/resolv.conf", "")
            machine.output_of("rm", "-f", "/var/lib/man-db/auto-update")  # The index of manual pages takes long.
            machine.write("/etc/postfix/main.cf", MAIN_CF + MARKED_BY_SENDER)
            machine.output_of("tee", "--append", "/etc/postfix/master.cf", stdin=MASTER_LINES)
            machine.output_of("systemctl", "start", "postfix@-", timeout=240)
        site.admin.write(f"{FOLDER}/{play.name}", play.read_text())
        site.admin.write(f"{FOLDER}/inventory", INVENTORY)
        site.admin.write(f"{FOLDER}/recipients", "ann@example.org OK\n")
        site.admin.copy(package, f"{FOLDER}/raftcluster.deb")
        site.admin.output_of("sh", "-c", f"cd {FOLDER} && {make_secret}")

        assert [each > 0 for each in changes(site, command)] == [True] * 3
        statuses = [json.loads(each.output_of("raftcluster", "status", "--json")) for each in site.machines]
        assert len({each["cluster_id"] for each in statuses}) == 1
        assert json.loads(last.output_of("raftcluster", "version", "--json"))["extension"] == "in use"
        assert last.output_of("stat", "-c", "%U %a", FILES) == "raftcluster 755\n"
        check_tables(site, "ann")

        processes = [unit_property(each, "MainPID") for each in site.machines]
        audit = first.output_of("raftcluster", "audit", "--json")
        assert changes(site, command) == [0] * 3
        assert [unit_property(each, "MainPID") for each in site.machines] == processes
        assert first.output_of("raftcluster", "audit", "--json") == audit

        assert answer(first, "ann", "--header=X-Spam: Yes") == "250"
        eventually(lambda: "a@example.net" in last.output_of("raftcluster", "quarantine", "list"))
        assert first.output_of("ls", f"{DIRECTORY}/quarantine")
        assert FILES in first.output_of("raftcluster", "destroy", "--dry-run")
        first.output_of("raftcluster", "destroy", "--confirm", "mail", "--every-node", timeout=240)
        for machine in site.machines:
            eventually(lambda m=machine: unit_property(m, "ActiveState") == "inactive")  # type: ignore[misc]
            assert machine.output_of("ls", DIRECTORY) == "destroyed\n"
        check_tables(site, "ann")

        for machine in site.machines:
            assert FILES in machine.output_of("sh", "-c", "dpkg --purge raftcluster 2>&1", timeout=240)
            assert machine.output_of("find", FILES, "!", "-user", "root") == ""
        check_tables(site, "ann")
