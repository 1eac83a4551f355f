"""Slow tests: a set-up of three hosts that is interrupted at every step and repeated, and an upgrade node by node."""

import json
import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from raftcluster.errors import Incomplete
from raftcluster.hosts.installation.paths import DIRECTORY, OPTIONS
from raftcluster.hosts.remote.hostkeys import HostKey
from raftcluster.internal.old_releases import UPGRADE_REMEDY
from raftcluster.internal.version import VERSION
from tests.e2e.installed import BuiltRelease, build_release, unit_property
from tests.e2e.machines import Machine, debian
from tests.e2e.site import KEYS, PASSWORD, PREFIX, USER, SshSite, bare, changed, traces
from tests.released.releases import PREDECESSOR
from tests.support.checkout import ROOT
from tests.support.children import Child
from tests.support.helpers import SEED, eventually

pytestmark = pytest.mark.nightly(part="setups")

NEWER_VERSION = "99.0"
NEWER = f"raftcluster/{NEWER_VERSION}"
POLICY_PORT = 10023
DELAY_SECONDS = 3
PER_SECOND = 60.0
FILES_OF_A_JOINER = 5
ON_PATH = ("env", f"PATH={PREFIX}/bin:/usr/bin", "raftcluster")
BROKEN_SERVE = 'assert "serve" not in __import__("sys").argv\n\n\ndef run('
SSH_CONFIG = f"""
Host First
    HostName 10.77.0.1
Host mx2.test
    Port 2222
Host behind
    HostName mx3.test
    HostKeyAlias the-third
    ProxyJump jump
Host jump
    HostName mx1.test
    IdentityFile {KEYS}/id
    UserKnownHostsFile /root/jump_hosts
"""


def key_login_options(artefact: Path, *words: str) -> list[str]:
    return ["--identity", f"{KEYS}/id", "--user", "root", "--artefact", str(artefact), *words]


@pytest.mark.timeout(900)
def test_setup_resumes_after_being_killed_at_each_step(tmp_path: Path, artefact: Path) -> None:
    with bare(tmp_path, 3, 3) as site:
        asked = ["--user", USER, "--ask-pass", "--artefact", str(artefact), "--name", "mail", *site.names]
        # The hosts are prepared concurrently, so each of those steps is interrupted at whichever host is first.
        for line in (".test  copy", ".test  install", ".test  switch", "mx1.test  create", "mx2.test  join"):
            assert site.until(line, "setup", *asked, given=PASSWORD), line
        code, told, said = site.command("setup", *asked, given=PASSWORD)
        assert code == 0, (told, said)
        assert {each["role"] for each in told["hosts"]} == {"leader", "voter"}
        assert len(told["members"]) == 3
        assert {each["artefact"] for each in told["hosts"]} == {told["artefact"]}


@pytest.mark.timeout(900)
def test_setup_recovers_when_a_host_crashes_before_persisting_its_join(tmp_path: Path, artefact: Path) -> None:
    with bare(tmp_path, 2, 2) as site:
        two, asked = site.machines[1], key_login_options(artefact, "--name", "mail", *site.names)
        # The joiner writes before.json, VERSION, join.json, its key and its request before it asks to join. The next
        # file holds a part of the answer.
        two.write("/root/.ssh/environment", f"RAFTCLUSTER_FAILPOINT=file.rename.before:{FILES_OF_A_JOINER + 1}\n")
        code, told, said = site.command("setup", *asked)
        print(said)
        assert code == 17, said
        assert [bool(each["error"]) for each in told["hosts"]] == [False, True], said
        half = {each["name"]: each["node_id"] for each in members(site)}
        assert set(half) == set(site.names), "the cluster has let it in"
        left = two.output_of("ls", "/var/lib/raftcluster").split()
        assert "join.json" in left
        assert "node.json" not in left
        two.output_of("rm", "/root/.ssh/environment")

        code, told, said = site.command("setup", *asked)
        assert code == 0, (told, said)
        assert {each["role"] for each in told["hosts"]} == {"leader", "voter"}
        assert len(told["members"]) == 2
        after = {each["name"]: each["node_id"] for each in members(site)}
        assert [after[name] == half[name] for name in site.names] == [True, False]


@pytest.mark.timeout(900)
def test_setup_creates_a_cluster_with_mail_features_disabled(tmp_path: Path, artefact: Path) -> None:
    with bare(tmp_path, 2, 2, systemd=2) as site:
        code, told, said = site.command(
            "setup", *key_login_options(artefact, "--name", "jobs", "--no-mail", *site.names)
        )
        assert code == 0, (told, said)
        assert "two hosts: if one host fails, the other answers local reads" in said
        assert "on_unavailable" not in said
        assert {each["role"] for each in told["hosts"]} == {"leader", "voter"}
        for machine in site.machines:
            status = json.loads(machine.output_of(f"{PREFIX}/bin/raftcluster", "status", "--json"))
            assert status["mail"] is False
            assert "policy" not in status


@pytest.mark.timeout(900)
def test_cluster_with_a_voter_and_an_observer_can_be_set_up_and_upgraded(tmp_path: Path, artefact: Path) -> None:
    with bare(tmp_path, 2, 2) as site:
        code, told, said = site.command(
            "setup", *key_login_options(artefact, "--name", "mail", "--observer", "mx1.test")
        )
        assert "a new cluster needs a voter" in said, (code, told)

        asked = key_login_options(artefact, "--name", "mail", "--observer", "mx1.test", *site.names)
        code, told, said = site.command("setup", *asked)
        assert code == 0, (told, said)
        assert {each["host"]: each["role"] for each in told["hosts"]} == {"mx1.test": "observer", "mx2.test": "leader"}

        newer = changed(artefact, tmp_path / "newer", "raftcluster/internal/version.py", VERSION, NEWER_VERSION)
        code, told, said = site.command("push", *key_login_options(newer, "--upgrade", *site.names))
        assert code == 0, (told, said)
        assert [line.split()[0] for line in said.splitlines() if line.endswith("  verify")] == ["mx1.test", "mx2.test"]


@pytest.mark.timeout(900)
def test_setup_connects_to_hosts_using_ssh_config(tmp_path: Path, artefact: Path) -> None:
    with bare(tmp_path, 3, 0) as site:
        first, second, third = site.machines
        second.start("other-sshd", ["/usr/sbin/sshd", "-D", "-e", "-f", "/etc/ssh/test_sshd_config", "-p", "2222"])
        eventually(lambda: second.listens(2222))
        site.admin.write("/root/.ssh/config", SSH_CONFIG)
        site.admin.write("/root/jump_hosts", f"mx1.test {site.keys['mx1.test']}\n")
        keys = [HostKey(*key.split()).fingerprint for key in site.keys.values()]
        asked = key_login_options(artefact, *(f"--accept-host-key={key}" for key in keys))
        first.write(OPTIONS, "RAFTCLUSTER_OPTIONS='--quarantine 127.0.0.1:9779 --quarantine-size 1G'\n")

        code, told, said = site.command("setup", *asked, "--name", "mail", "First")
        assert code == 0, (told, said)
        code, told, said = site.command("setup", *asked, "First", "mx2.test")
        assert code == 0, (told, said)
        addresses = {each["name"]: each["address"] for each in told["members"]}
        assert addresses == {"first": "10.77.0.1:9777", "mx2.test": "mx2.test:9777"}
        assert "mx2.test  runs the quarantine" in said
        assert (
            json.loads(second.output_of(f"{PREFIX}/bin/raftcluster", "status", "--json"))["quarantine"]["limit"]
            == 2**30
        )

        third.write(f"{DIRECTORY}/node.json", second.output_of("cat", f"{DIRECTORY}/node.json"))
        for others in (["First", "mx2.test"], ["First"]):
            code, told, said = site.command("setup", *asked, "behind", *others)
            assert code == 17, (told, said)
            (error,) = filter(None, (each["error"] for each in told["hosts"]))
            assert error.startswith("behind is a clone: it has the data and the identity of the member mx2.test")
        third.output_of("rm", "-r", DIRECTORY)
        code, told, said = site.command("setup", *asked, "behind", "First", "mx2.test")
        assert code == 0, (told, said)
        pinned = {line.split()[0] for line in site.admin.output_of("cat", f"{KEYS}/known_hosts").splitlines()}
        assert pinned == {"10.77.0.1", "[mx2.test]:2222", "the-third"}


def members(site: SshSite) -> list[dict[str, Any]]:
    said = site.machines[0].output_of(f"{PREFIX}/bin/raftcluster", "members", "--json")
    return list(json.loads(said))


@pytest.mark.timeout(900)
def test_push_command_performs_a_rolling_install_and_upgrade(tmp_path: Path, artefact: Path) -> None:
    with bare(tmp_path, 2, 2) as site:
        # First a host only gets the program, and ends up as it was before. Then one host begins a cluster, and the
        # other is joined from there.
        two = site.machines[1]
        there = (
            "ls -d /opt/raftcluster /etc/default/raftcluster /usr/local/bin/raftcluster; id raftcluster; "
            "ls /etc/systemd/system"
        )
        bare_host = two.run("sh", "-c", there).stdout
        code, told, said = site.command("push", *key_login_options(artefact, "--no-join", "--check", "mx2.test"))
        steps = ["copy", "install", "arrange", "switch"]
        assert (code, told["hosts"][0]["done"], told["hosts"][0]["left"]) == (0, [], steps), said
        assert two.run("sh", "-c", there).stdout == bare_host
        code, told, said = site.command("push", *key_login_options(artefact, "--no-join", "mx2.test"))
        assert (code, told["hosts"][0]["done"]) == (0, steps), said
        assert told["artefact"] in two.output_of(f"{PREFIX}/bin/raftcluster", "version")
        assert two.run("sh", "-c", there).stdout != bare_host
        code, told, said = site.command("push", *key_login_options(artefact, "--remove", "mx2.test"))
        assert code == 0, said
        assert two.run("sh", "-c", there).stdout == bare_host, said

        code, told, said = site.command("setup", *key_login_options(artefact, "--name", "mail", "mx1.test"))
        assert code == 0, (told, said)
        before = told["artefact"][:16]
        for name in ("id", "known_hosts"):
            site.machines[0].write(f"{KEYS}/{name}", site.admin.output_of("cat", f"{KEYS}/{name}"), "600")
        code, told, said = site.at(site.machines[0], "push", *key_login_options(artefact, "mx2.test"))
        assert code == 0, (told, said)
        assert [each["role"] for each in told["members"]] == ["leader", "voter"], (told, said)
        code, told, said = site.command("push", *key_login_options(artefact, "--remove", "mx2.test"))
        assert code == 17, "what runs is not taken away"
        assert "a node is in" in told["hosts"][0]["error"], "what runs is not taken away"

        # A release that does not start stops the roll at the first node, which gets the former one again.
        broken = changed(
            artefact, tmp_path / "broken", "raftcluster/cli/serve.py", "    with service:\n", "    with 0:\n"
        )
        code, told, said = site.command("push", *key_login_options(broken, "--upgrade", *site.names))
        wrong = [each for each in told["hosts"] if each["error"]]
        assert code == 17, (told, said)
        assert [each["undone"] for each in wrong] == [True], (told, said)
        assert [each["done"] for each in told["hosts"] if not each["error"]] == [["copy", "install"]]
        assert [running(site, number) for number in (0, 1)] == [before, before]

        # The next release, the leader last.
        newer = changed(artefact, tmp_path / "newer", "raftcluster/internal/version.py", VERSION, NEWER_VERSION)
        leader = site.leader()
        code, told, said = site.command("push", *key_login_options(newer, "--upgrade", *site.names))
        assert code == 0, (told, said)
        order = [line.split()[0] for line in said.splitlines() if line.endswith("  verify")]
        assert len(order) == 2, (order, leader)
        assert order[-1] == leader, (order, leader)
        assert [each["product"] for each in site.status()["members"]] == [NEWER] * 2
        code, told, said = site.command("push", *key_login_options(newer, "--upgrade", *site.names))
        assert code == 0, said
        assert [each["done"] for each in told["hosts"]] == [[], []], said

        # The cluster ends and the program stays; then another one is begun with what is there, and ends with all of it.
        destroy = [f"{PREFIX}/bin/raftcluster", "destroy", "--every-node", "--confirm"]
        site.machines[0].output_of(*destroy, "mail", "--keep-software", timeout=120)
        eventually(lambda: two.run("test", "-e", "/var/lib/raftcluster/VERSION").returncode != 0, what="mx2 has ended")
        there_still = two.output_of(f"{PREFIX}/bin/raftcluster", "version")
        assert told["artefact"] in there_still
        assert two.run("id", "raftcluster").returncode == 0
        code, told, said = site.command("setup", *key_login_options(newer, "--name", "next", *site.names))
        assert code == 0, (told, said)
        assert {str(each["done"]) for each in told["hosts"]} == {"['join', 'start', 'verify']"}
        assert "two hosts: if one host fails, the other greylists, passes or defers mail" in said
        settings = json.loads(site.machines[0].output_of(f"{PREFIX}/bin/raftcluster", "greylist", "settings", "--json"))
        assert settings["on_unavailable"] == "local"
        two.output_of(*destroy, "next", timeout=120)
        eventually(lambda: two.run("sh", "-c", there).stdout == bare_host, what="mx2 is as it was before")
        eventually(lambda: site.machines[0].run("test", "-e", PREFIX).returncode != 0, what="and so is mx1")


class Upgrade(NamedTuple):
    """What an upgrade has printed, and what the senders of mail have seen meanwhile."""

    said: str
    answers: dict[str, int]
    wrong: list[str]
    moved: int
    """This many requests found their node down, and went to the next one."""


def upgrade_under_traffic(site: SshSite, newer: Path) -> Upgrade:
    """Upgrade all hosts to the artefact `newer`, while strangers ask at their policy servers."""

    def push() -> str:
        code, told, said = site.command("push", *key_login_options(newer, "--upgrade", *site.names))
        assert code == 0, (told, said)
        return said

    return under_traffic(site, push)


def under_traffic(site: SshSite, upgrade: Callable[[], str]) -> Upgrade:
    plan = [[f"inet:{each.address}:{POLICY_PORT}" for each in site.machines], DELAY_SECONDS, PER_SECOND, SEED]
    words = ["env", f"PYTHONPATH={ROOT}", sys.executable, "-m", "tests.e2e.traffic", json.dumps(plan)]
    traffic = Child("traffic", site.admin.command(words), site.folder / "traffic.log", pipes=True)
    try:
        assert traffic.line(60.0) == "begun"
        said = upgrade()
        print(said)
        traffic.tell("end")
        answers, wrong, moved = json.loads(traffic.line(60.0))
    finally:
        traffic.stop()
    print(
        f"seed {SEED}: {sum(answers.values())} requests, {answers}, {len(wrong)} wrong; {moved} went to the next node"
    )
    return Upgrade(said, answers, wrong, moved)


@pytest.mark.timeout(900)
def test_greylisting_stays_active_while_two_hosts_are_upgraded(tmp_path: Path, artefact: Path) -> None:
    newer = changed(artefact, tmp_path / "newer", "raftcluster/internal/version.py", VERSION, NEWER_VERSION)
    program = f"{PREFIX}/bin/raftcluster"
    with bare(tmp_path, 2, 2, systemd=2) as site:
        setup = ["--name", "mail", "--policy", f"inet:0.0.0.0:{POLICY_PORT}", *site.names]
        code, told, said = site.command("setup", *key_login_options(artefact, *setup))
        print(said)
        assert code == 0, (told, said)
        # With `pass`, each moment without a quorum would let a stranger through.
        wanted = [f"delay={DELAY_SECONDS}", "on_unavailable=pass", "auto_allow=0"]
        site.machines[0].output_of(program, "greylist", "settings", *wanted)

        upgrade = upgrade_under_traffic(site, newer)
        assert upgrade.wrong == []
        assert upgrade.answers["passed"] > 0
        assert upgrade.moved >= 2
        status = site.status()
        assert [each["product"] for each in status["members"]] == [NEWER] * 2
        assert len(status["voters"]) == 2
        for machine in site.machines:
            eventually(partial(is_healthy, machine), what=f"{machine.name} has no alarm")


def is_healthy(machine: Machine) -> bool:
    health = machine.run(f"{PREFIX}/bin/raftcluster", "health")
    print(health.stdout, end="")
    return health.returncode == 0


@pytest.mark.timeout(900)
def test_three_node_cluster_can_be_upgraded_under_mail_load(tmp_path: Path, artefact: Path) -> None:
    newer = changed(artefact, tmp_path / "newer", "raftcluster/internal/version.py", VERSION, NEWER_VERSION)
    with bare(tmp_path, 3, 3) as site:
        before = {machine.name: traces(machine) for machine in site.machines}
        setup = ["--name", "mail", "--policy", f"inet:0.0.0.0:{POLICY_PORT}", *site.names]
        code, told, said = site.command("setup", *key_login_options(artefact, *setup))
        assert code == 0, (told, said)
        wanted = [f"delay={DELAY_SECONDS}", "on_unavailable=defer", "auto_allow=0"]
        site.machines[0].output_of(f"{PREFIX}/bin/raftcluster", "greylist", "settings", *wanted)
        leader = site.leader()
        said, answers, wrong, moved = upgrade_under_traffic(site, newer)
        order = [line.split()[0] for line in said.splitlines() if line.endswith("  verify")]
        assert len(order) == 3, (order, leader)
        assert order[-1] == leader, (order, leader)
        assert [each["product"] for each in site.status()["members"]] == [NEWER] * 3
        assert wrong == [], (answers, wrong, moved)
        assert answers["passed"] > 0, (answers, wrong, moved)
        assert moved >= 3, (answers, wrong, moved)

        # The cluster ends while one is down, and goes there as well when it is shown the tombstone.
        one, _, three = site.machines
        three.output_of("sh", "-c", "kill $(cat /var/lib/raftcluster/LOCK)")
        eventually(lambda: three.run(f"{PREFIX}/bin/raftcluster", "status").returncode != 0, what="mx3 is down")
        done = one.run(f"{PREFIX}/bin/raftcluster", "destroy", "--every-node", "--confirm", "mail", timeout=120)
        assert done.returncode == Incomplete.exit_code, done.stderr
        assert f"may still have its data and keys: {three.name}" in done.stderr
        (stone,) = one.output_of("find", "/var/lib/raftcluster", "-name", "*.tombstone").split()
        three.output_of("sh", "-c", "base64 -d >/root/stone", stdin=one.output_of("base64", stone))
        three.output_of(f"{PREFIX}/bin/raftcluster", "destroy", "--tombstone", "/root/stone", timeout=120)
        for machine in site.machines:
            eventually(partial(as_before, machine, before[machine.name]), what=f"{machine.name} is as it was")


def as_before(machine: Machine, before: str) -> bool:
    """Check whether the original state is restored, except for the archive."""
    return [line for line in traces(machine).splitlines() if "/var/lib/raftcluster" not in line] == before.splitlines()


def running(site: SshSite, number: int) -> str:
    """The release that runs on a machine."""
    return site.machines[number].output_of("readlink", f"{PREFIX}/current").strip().removeprefix("releases/")


@pytest.mark.timeout(900)
def test_hosts_older_than_3_0_are_upgraded_only_once_all_are_stopped(tmp_path: Path, artefact: Path) -> None:
    old = build_release("2.0.1", tmp_path / "old")
    with bare(tmp_path, 3, 3, roots=[debian("bookworm", "python")] * 3) as site:
        *members, spare = site.names
        setup = site.words("setup", *key_login_options(old.artefact, "--name", "mail", *members))
        site.admin.output_of(str(old.command), *setup[1:], timeout=600)

        def releases() -> list[str]:
            return [each.run("ls", f"{PREFIX}/releases").stdout for each in site.machines]

        def stop(number: int) -> None:
            site.machines[number].output_of("sh", "-c", "kill -TERM $(cat /var/lib/raftcluster/LOCK)")
            status = [f"{PREFIX}/bin/raftcluster", "status"]
            eventually(lambda: "is stopped" in site.machines[number].run(*status).stdout, what="the node has stopped")

        def assert_refused(*words: str) -> None:
            code, told, said = site.command("push", *key_login_options(artefact, *words))
            assert code != 0
            assert UPGRADE_REMEDY in f"{told} {said}"
            assert releases() == before

        before = releases()
        assert_refused("--upgrade", *members)
        assert_refused(members[0], spare)
        stop(0)
        assert_refused("--upgrade", *members)
        stop(1)
        code, told, said = site.command("push", *key_login_options(artefact, "--upgrade", *members))
        assert code == 0, (told, said)
        eventually(lambda: [each["version"] for each in site.status()["members"]] == [VERSION] * 2)


def assert_upgraded(site: SshSite, upgrade: Upgrade) -> None:
    """All nodes run on the Python that came with them, have equal tables, and have answered all mail correctly."""
    assert (upgrade.wrong, upgrade.answers["passed"] > 0, upgrade.moved >= 3) == ([], True, True), upgrade
    for machine in site.machines:
        eventually(partial(is_member_of_version, machine, VERSION), what=f"{machine.name} is upgraded")
        assert interpreter_of(machine).endswith("/python/bin/python3")
    print(site.machines[0].output_of(*ON_PATH, "verify", timeout=120))


def interpreter_of(machine: Machine) -> str:
    return machine.output_of("readlink", f"/proc/{unit_property(machine, 'MainPID')}/exe").strip()


def is_member_of_version(machine: Machine, version: str) -> bool:
    """Return whether the node runs this version, and is linked with two other voters."""
    done = machine.run(*ON_PATH, "status", "--json")
    if done.returncode != 0:
        return False
    status = json.loads(done.stdout)
    (own,) = (each for each in status["members"] if each["name"] == status["name"])
    is_whole = len(status["voters"]) == 3 and all(each["linked"] for each in status["members"])
    return own["version"] == version and bool(status["leader"]) and is_whole


def set_up_released(site: SshSite, released: BuiltRelease) -> None:
    """Form the cluster with the release's own command."""
    options = key_login_options(released.artefact, "--name", "mail", "--policy", f"inet:0.0.0.0:{POLICY_PORT}")
    site.admin.output_of(str(released.command), *site.words("setup", *options, *site.names)[1:], timeout=600)
    wanted = [f"delay={DELAY_SECONDS}", "on_unavailable=defer", "auto_allow=0"]
    site.machines[0].output_of(*ON_PATH, "greylist", "settings", *wanted)


@pytest.mark.timeout(1200)
def test_push_upgrades_the_last_release_under_mail(tmp_path: Path, artefact: Path, released: BuiltRelease) -> None:
    with bare(tmp_path, 3, 3, systemd=3, roots=[debian("bookworm", "python")] * 3) as site:
        set_up_released(site, released)
        first = site.machines[0]

        def push(folder: Path) -> tuple[int, dict[str, Any], str]:
            return site.command("push", *key_login_options(folder, "--upgrade", site.names[0]))

        # A node that does not start goes back to its release, and so does one that the operator takes back.
        broken = changed(artefact, tmp_path / "broken", "raftcluster/cli/entry.py", "def run(", BROKEN_SERVE)
        code, told, said = push(broken)
        assert (code, told["hosts"][0]["undone"]) == (17, True), said
        eventually(partial(is_member_of_version, first, PREDECESSOR), what="mx1 is rolled back")
        for folder, version in ((artefact, VERSION), (released.artefact, PREDECESSOR)):
            code, _, said = push(folder)
            assert code == 0, said
            assert is_member_of_version(first, version)

        assert_upgraded(site, upgrade_under_traffic(site, artefact))


@pytest.mark.timeout(1200)
def test_package_upgrades_the_last_release_under_mail(tmp_path: Path, package: Path, released: BuiltRelease) -> None:
    with bare(tmp_path, 3, 3, systemd=3, roots=[debian("bookworm", "python")] * 3) as site:

        def install(machine: Machine, file: Path) -> str:
            machine.copy(file, "/root/package.deb")
            return machine.output_of("dpkg", "--force-confold", "--install", "/root/package.deb", timeout=600)

        def upgrade_each() -> str:
            said = ""
            for machine in site.machines:
                said += install(machine, package)
                eventually(partial(is_member_of_version, machine, VERSION), what=f"{machine.name} is back")
            return said

        for machine in site.machines:
            install(machine, released.package)
        set_up_released(site, released)
        assert_upgraded(site, under_traffic(site, upgrade_each))

        # The former release is gone, and nothing needs Debian's Python.
        first = site.machines[0]
        assert len(first.output_of("ls", "/usr/lib/raftcluster/releases").split()) == 1
        first.output_of("sh", "-ec", "apt-get purge --yes python3.11-minimal; systemctl restart raftcluster")
        eventually(partial(is_member_of_version, first, VERSION), what="mx1 has started again")
