"""Hosts with a real sshd are named, inspected and checked.

Something is wrong with each of them, and the command that is printed must mend it.
"""

import json
import sys
import textwrap
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from tests.e2e.daemons import ssh
from tests.e2e.hosts import Hosts
from tests.e2e.machines import Machine
from tests.e2e.node import COMMAND
from tests.support import fake_clock
from tests.support.helpers import eventually
from tests.support.python_pages import PRODUCT_FILES

NUMBERS = (1, 2, 3, 4)
FIREWALL = (
    "table inet filter { chain input { type filter hook input priority 0; policy accept; tcp dport 9000-9999 drop; }; }"
)
KEYS = "/root/keys"
AGENT = "/run/agent"
# ktutil of MIT Kerberos 1.20.1 wrote this keytab for host/mx3.example.org@EXAMPLE.ORG, from a dummy password.
KEYTAB = "BQIAAABHAAIAC0VYQU1QTEUuT1JHAARob3N0AA9teDMuZXhhbXBsZS5vcmcAAAABawvQogEAEQAQNJreiGaR/ikNSOBBBt9NtQAAAAE="


@dataclass
class PreflightMachines:
    """Four machines: commands are run on the first, as an administrator does; the others have sshd."""

    machines: dict[int, Machine]
    keys: dict[str, str]

    def command(
        self, verb: str, *arguments: str, user: str = "root", agent: str = ""
    ) -> tuple[int, dict[str, Any], str]:
        """Run a command of `raftcluster` on the first machine, and return its exit code, JSON and standard error.

        It logs in with the key in a file or, if `agent` is given, through the SSH agent at that socket.
        """
        login = ["--user", user, "--known-hosts", f"{KEYS}/known_hosts", "--json"]
        login += [] if agent else ["--identity", f"{KEYS}/id"]
        environment = ["env", f"SSH_AUTH_SOCK={agent}"] if agent else []
        done = self.machines[1].run(*environment, COMMAND, verb, *login, *arguments, timeout=250)
        assert "Traceback" not in done.stderr, done.stderr
        return done.returncode, json.loads(done.stdout), done.stderr


@pytest.fixture
def site(tmp_path: Path) -> Iterator[PreflightMachines]:
    with ExitStack() as stack:
        hosts = stack.enter_context(Hosts(len(NUMBERS)))
        machines = {number: stack.enter_context(Machine(hosts, number, tmp_path)) for number in NUMBERS}
        public = ssh.key(tmp_path / "id")
        keys = {}
        for number, machine in machines.items():
            machine.names({f"mx{other}.test": f"10.77.0.{other}" for other in NUMBERS})
            machine.write("/etc/machine-id", f"{number:032x}\n", "444")
            if number > 1:
                _, keys[f"mx{number}.test"] = ssh.serve(machine, tmp_path)
                ssh.admit(machine, public)
                ssh.admit(machine, public, "admin")
        machines[1].write(f"{KEYS}/id", (tmp_path / "id").read_text(), "600")
        machines[1].write(f"{KEYS}/known_hosts", ssh.known(keys))
        yield PreflightMachines(machines, keys)


def failed(report: dict[str, Any]) -> dict[tuple[str, str], dict[str, str]]:
    return {(each["host"], each["check"]): each for each in report["rows"] if each["outcome"] == "failed"}


def show(found: dict[tuple[str, str], dict[str, str]]) -> None:
    """Print the failed rows with their remedies. `./run test tests/e2e -k detects_host_problems -s` shows them."""
    for (host, check), row in found.items():
        print(f"{host}: {check}: {row['said']}\n    {row['remedy']}")


def test_preflight_detects_host_problems_and_its_suggested_commands_fix_them(site: PreflightMachines) -> None:
    _, two, three, four = site.machines.values()
    hosts = ("mx2.test", "mx3.test", "mx4.test")
    two.output_of("sh", "-c", "rm -rf /usr/bin/python3* /usr/local/bin/python3*")  # Like a minimal Debian.
    three.output_of("sh", "-c", 'rm /usr/bin/perl; ln -sf "$0" /usr/bin/python3', sys.executable)  # Like Red Hat.
    code, report, said = site.command("preflight", *hosts)
    assert failed(report) == {}, said
    assert code == 0
    assert {each["outcome"] for each in report["rows"]} == {"passed"}
    assert len(report["rows"]) == 3 * 12

    # Something is wrong with each of them.
    assert two.run("nft", FIREWALL).returncode == 0
    two.write("/etc/hosts", "127.0.0.1 localhost\n")
    clock = f"LD_PRELOAD={fake_clock.preload()}\nFAKETIME=+90s\nFAKETIME_DONT_FAKE_MONOTONIC=1\n"
    three.write("/root/.ssh/environment", clock)
    three.output_of("mount", "-t", "tmpfs", "tmpfs", "/var/lib")
    four.output_of("rm", "/usr/bin/gzip")
    four.output_of("rm", "/root/.ssh/authorized_keys")
    code, report, said = site.command("preflight", *hosts)
    assert code == 16
    found = failed(report)
    told = {
        ("mx2.test", "firewall"): "table inet filter, chain input: one of its rules drops tcp port 9777",
        ("mx2.test", "others reach its port"): "mx3.test: no answer",
        ("mx2.test", "it reaches others' ports"): "mx3.test: the name is not known there",
        ("mx3.test", "others reach its port"): "mx2.test: the name is not known there",
        ("mx3.test", "it reaches others' ports"): "mx2.test: no answer",
        ("mx3.test", "clock"): "s off the median of all",
        ("mx3.test", "disk"): "/var/lib is on tmpfs",
        ("mx4.test", "this account works"): "root cannot log in",
    }
    show(found)
    assert found.keys() == told.keys(), said
    assert {each: found[each]["said"] for each in found if told[each] not in found[each]["said"]} == {}
    assert found["mx4.test", "this account works"]["remedy"].startswith(f"ssh-copy-id -i {KEYS}/id.pub root@mx4.test")

    # The printed commands fix the problems. An account without root is reported, with the remaining problems.
    mend = found["mx2.test", "firewall"]["remedy"]
    assert found["mx3.test", "it reaches others' ports"]["remedy"] == f"at mx2.test: {mend}"
    assert mend == "nft insert rule inet filter input tcp dport 9777 accept"
    two.output_of("sh", "-c", mend)
    assert (
        found["mx3.test", "others reach its port"]["remedy"] == "echo '10.77.0.3 mx3.test' >> /etc/hosts, at mx2.test"
    )
    entry = found["mx2.test", "it reaches others' ports"]["remedy"]
    assert entry == "echo '10.77.0.3 mx3.test' >> /etc/hosts"
    two.output_of("sh", "-c", f"{entry}; echo '10.77.0.4 mx4.test' >> /etc/hosts")
    three.output_of("umount", "/var/lib")
    three.output_of("rm", "/root/.ssh/environment")
    code, report, said = site.command("preflight", "root@mx2.test", "mx3.test", "mx4.test", user="admin")
    found = failed(report)
    show(found)
    assert set(found) == {("mx3.test", "privilege"), ("mx4.test", "privilege"), ("mx4.test", "tools")}, said
    assert found["mx4.test", "tools"]["remedy"] == "apt-get install -y gzip"
    three.output_of("sh", "-c", found["mx3.test", "privilege"]["remedy"])

    # The key may be an agent's: the file is nowhere but there.
    one = site.machines[1]
    one.start("ssh-agent", ["ssh-agent", "-D", "-a", AGENT])
    eventually(
        lambda: one.run("env", f"SSH_AUTH_SOCK={AGENT}", "ssh-add", f"{KEYS}/id").returncode == 0, what="an agent"
    )
    one.output_of("rm", f"{KEYS}/id")
    code, report, said = site.command("preflight", "admin@mx3.test", agent=AGENT)
    assert code == 0, said
    assert {each["said"] for each in report["rows"] if each["check"] == "privilege"} == {"sudo without a password"}


def test_firewall_table_left_by_a_previous_node_does_not_fail_preflight(site: PreflightMachines) -> None:
    site.machines[2].output_of("nft", FIREWALL.replace("inet filter", "inet raftcluster_0123456789ab"))
    code, report, said = site.command("preflight", "mx2.test", "mx3.test")
    assert (code, failed(report)) == (0, {}), said
    rows = {(each["host"], each["check"]): each["said"] for each in report["rows"]}
    assert "raftcluster_0123456789ab closes the port" in rows["mx2.test", "others reach its port"]

    # The host's own rules still count.
    site.machines[2].output_of("nft", FIREWALL)
    code, report, said = site.command("preflight", "mx2.test", "mx3.test")
    assert (code, list(failed(report))) == (16, [("mx2.test", "firewall")]), said


@pytest.mark.nightly
def test_wizard_of_the_tutorial_finds_and_checks_the_hosts(site: PreflightMachines) -> None:
    one, two, _, _ = site.machines.values()
    nodes = "".join(f" node {{\n ring0_addr: mx{number}.test\n }}\n" for number in (2, 3))
    one.write("/etc/corosync/corosync.conf", f"nodelist {{\n{nodes}}}\n")
    program = PRODUCT_FILES["hosts.py"].replace("import wizard\n", "") + textwrap.dedent(f"""
        from pathlib import Path

        login = raftcluster.Login(user="root", identity=Path("{KEYS}/id"), known_hosts=Path("{KEYS}/known_hosts"))
        hosts = suggested_hosts()
        print(*hosts, *problems(hosts, login), sep="\\n")
    """)
    assert one.output_of(sys.executable, "-c", program, timeout=250).split() == ["mx2.test", "mx3.test"]

    two.output_of("nft", FIREWALL)
    lines = one.output_of(sys.executable, "-c", program, timeout=250).splitlines()
    assert "nft insert rule inet filter input tcp dport 9777 accept" in lines


@pytest.mark.nightly
def test_explicit_and_discovered_hosts_are_merged(site: PreflightMachines) -> None:
    one, two, three, _ = site.machines.values()
    conf = (
        "nodelist {\n node {\n ring0_addr: 10.77.0.2\n name: mx2\n }\n node {\n ring0_addr: 10.77.0.3\n"
        " name: mx3\n }\n}\n"
    )
    one.write("/etc/corosync/corosync.conf", conf)
    one.write("/root/hosts.txt", "# the third\nadmin@mx3.test:9778\n10.77.0.2\n")
    code, listed, said = site.command("inspect", "--autodetect", "--yes", "--from", "/root/hosts.txt", "mx2.test")
    assert code == 0, said
    told = {each["name"]: (each["addresses"], each["port"], each["user"], each["realm"]) for each in listed["hosts"]}
    assert told == {
        "mx3.test": (["10.77.0.3"], 9778, "admin", "standalone"),
        "mx2.test": (["10.77.0.2"], 9777, "", "standalone"),
    }
    sources = {each["name"]: each["provenance"] for each in listed["hosts"]}
    assert len(sources["mx2.test"]) == 3
    assert any("corosync.conf" in each for each in sources["mx2.test"])

    # Nothing is taken unasked.
    code, listed, said = site.command("inspect", "--autodetect")
    assert (code, listed["hosts"]) == (0, [])
    assert "to use mx2.test, mx3.test, add --yes" in said

    # A machine under a second name is recognised as the same. A host whose key is unknown is shown, but not logged in
    # to.
    one.write(
        f"{KEYS}/known_hosts", ssh.known({"mx3.test": site.keys["mx3.test"], "other.test": site.keys["mx3.test"]})
    )
    three.output_of("ip", "address", "add", "10.77.0.34/24", "dev", "eth0")
    one.names({**{f"mx{number}.test": f"10.77.0.{number}" for number in NUMBERS}, "other.test": "10.77.0.34"})
    code, report, said = site.command("preflight", "mx3.test", "other.test", "mx4.test")
    assert {each["host"] for each in report["rows"]} == {"mx3.test", "mx4.test"}
    unknown = failed(report)["mx4.test", "SSH reachable"]
    fingerprint = one.output_of("ssh-keygen", "-l", "-f", "-", stdin=f"{site.keys['mx4.test']}\n").split()[1]
    assert fingerprint in unknown["said"], "to be compared"
    one.output_of("sh", "-c", unknown["remedy"].partition(",")[0])
    assert site.keys["mx4.test"] in one.output_of("cat", f"{KEYS}/known_hosts")
    one.write(f"{KEYS}/known_hosts", ssh.known(site.keys))

    # Hosts of another realm are refused by name.
    three.output_of("sh", "-c", "base64 -d > /etc/krb5.keytab", stdin=KEYTAB)
    code, listed, said = site.command("inspect", "mx2.test", "mx3.test")
    assert (code, listed["error"]["code"]) == (16, "mixed-realms")
    assert "mx3.test: EXAMPLE.ORG; mx2.test: standalone" in said

    # A standalone node is accepted, and this host is skipped.
    two.output_of(COMMAND, "init", "--name", "lab", "--node", "mx2.test", "--no-firewall")
    one.write(f"{KEYS}/known_hosts", ssh.known({name: site.keys[name] for name in ("mx2.test", "mx3.test")}))
    code, report, said = site.command("preflight", "mx2.test", "mx3.test", "mx4.test", "nowhere.test")
    found = failed(report)
    show(found)
    others = {("mx4.test", "SSH reachable"), ("nowhere.test", "name resolves")}
    assert set(found) == others | {(name, "trust realm") for name in ("mx2.test", "mx3.test")}, said
    assert all(each["remedy"] for each in found.values())
    code, listed, said = site.command("inspect", "mx2.test", "10.77.0.1")
    assert code == 0, said
    assert listed["left_out"] == {"mx1.test": "this host"}
    assert listed["hosts"][0]["problems"] == []
