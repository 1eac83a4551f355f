"""One command turns fresh hosts with sshd into a cluster, and leaks no secret."""

import json
import shlex
import subprocess
import tempfile
import time
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import pytest

from raftcluster.hosts.installation.paths import HostPaths
from tests.e2e import secrets
from tests.e2e.daemons.postfix import DOMAIN, Postfix, SystemLog
from tests.e2e.site import KEYS, MARK, PASSWORD, PREFIX, USER, SshSite, bare, traces
from tests.support.helpers import eventually

DELAY_SECONDS = 2
POLICY = "inet:127.0.0.1:10023"
ASK = """
exec 3<>/dev/tcp/127.0.0.1/10023
printf 'request=smtpd_access_policy\\nprotocol_state=RCPT\\nclient_address=192.0.2.7\\n' >&3
printf 'sender=a@example.net\\nrecipient=b@example.test\\ninstance=1.%s\\n\\n' "$(uname -n)" >&3
head -n 1 <&3
"""


@pytest.mark.nightly
@pytest.mark.timeout(600)
def test_setup_creates_a_cluster_on_fresh_hosts(tmp_path: Path, artefact: Path, system_log: SystemLog) -> None:
    with bare(tmp_path, 3, 1, systemd=1) as site, secrets.Watch(PASSWORD, secrets.TOKEN) as watch:
        asked = ["--user", USER, "--ask-pass", "--artefact", str(artefact), "--name", "mail", *site.names]

        site.machines[0].output_of("usermod", "--shell", "/usr/bin/tcsh", USER)
        site.machines[0].write(f"/home/{USER}/.cshrc", "echo Welcome\n")
        site.machines[2].output_of("usermod", "--shell", "/bin/bash", USER)
        site.machines[2].write(f"/home/{USER}/.bashrc", "printf Welcome\n")
        before = [traces(site.machines[number]) for number in range(3)]

        # A host whose key is not known is not spoken to: the key is shown, and nothing is done anywhere.
        code, told, said = site.command("setup", *asked, given=PASSWORD)
        assert code == 16, said
        assert told["hosts"] == [], said
        assert site.machines[0].run("test", "-e", PREFIX).returncode != 0

        code, told, _ = site.command("push", "--remove", "mx3.test")
        assert (code, list(told["left_out"])) == (17, ["mx3.test"])

        # At a terminal, the name of a new cluster is asked for before the first change.
        login = ["--user", "root", "--identity", f"{KEYS}/id", "--artefact", str(artefact)]
        wizard = ["script", "-qec", shlex.join(site.admin.command(site.words("setup", *login))), "/dev/null"]
        screen = subprocess.run(wizard, input="mx1.test\n\x04", capture_output=True, text=True, timeout=120).stdout
        assert "Name of the new cluster" in screen
        assert traces(site.machines[0]) == before[0]

        keys = [
            line.split()[-1]
            for line in said.splitlines()
            if line.startswith("mx") and "has the ssh-ed25519 key" in line
        ]
        began = time.monotonic()
        accepted = [each for key in keys for each in ("--accept-host-key", key)]
        code, told, said = site.command("setup", *accepted, *asked, given=PASSWORD)
        print(f"from bare hosts to a verified cluster: {time.monotonic() - began:.1f} s")
        assert code == 0, (told, said)
        assert "mx1.test  create\n" in said
        assert said.endswith("created the new cluster mail on mx1.test, mx2.test, mx3.test\n")
        assert {each["role"] for each in told["hosts"]} == {"leader", "voter"}
        assert {each["artefact"] for each in told["hosts"]} == {told["artefact"]}
        assert {each["generation"] for each in told["hosts"]} == {2}
        for machine in site.machines:
            assert f"installed from artifact {told['artefact']}" in machine.output_of(
                f"{PREFIX}/bin/raftcluster", "events"
            )

        assert site.machines[2].output_of("systemctl", "show", "-P", "Type", "raftcluster") == "notify\n"

        # Each host defers a new sender. A mail that one Postfix has deferred passes at another host.
        for machine in site.machines:
            assert machine.output_of("bash", "-c", ASK, timeout=60).startswith("action=DEFER"), machine.name
        deferred_and_passed(site, system_log)

        # Again: there is nothing to do.
        code, told, said = site.command("setup", *asked, "--name", "other", given=PASSWORD)
        assert "a member of the cluster mail, so the name other is not used" in said
        assert code == 0, said
        assert {str(each["done"]) for each in told["hosts"]} == {"['verify']"}, said
        assert watch.seen == set()
        assert watch.looked > 20
        for machine in [*site.machines, site.admin]:
            assert secrets.files(machine, PASSWORD, secrets.TOKEN, since=MARK) == []

        # The end of the cluster: what the push has made goes from each host, also where systemd runs the node.
        first = site.machines[0]
        plan = json.loads(first.output_of(f"{PREFIX}/bin/raftcluster", "destroy", "--dry-run", "--json"))
        assert [f"remove what a push installed here: {PREFIX}," in row["steps"][-1] for row in plan] == [True] * 3
        kept = json.loads(
            first.output_of(f"{PREFIX}/bin/raftcluster", "destroy", "--dry-run", "--keep-software", "--json")
        )
        assert {row["steps"][-1] for row in kept} == {f"leave the program in {PREFIX}, as asked"}
        assert [traces(site.machines[number]) == before[number] for number in range(3)] == [False] * 3
        first.output_of(f"{PREFIX}/bin/raftcluster", "destroy", "--confirm", "mail", "--every-node", timeout=120)
        for number in range(3):
            eventually(partial(as_before, site, number, before[number]), what=f"mx{number + 1} is as it was before")


def deferred_and_passed(site: SshSite, log: SystemLog) -> None:
    with ExitStack() as stack:
        mails = [Postfix(site.hosts, number, log, f"check_policy_service {POLICY}") for number in (1, 3)]
        for mail in mails:
            stack.callback(mail.close)
            mail.launch()
        for mail in mails:
            mail.wait()
        site.machines[1].output_of(f"{PREFIX}/bin/raftcluster", "greylist", "settings", f"delay={DELAY_SECONDS}")
        triplet = ("192.0.2.77", "first@example.org", f"box@{DOMAIN}")
        first = mails[0].send(*triplet)
        assert first.recipient.code == 450, first.transcript
        eventually(lambda: mails[1].send(*triplet).recipient.code == 250, what="it passes at another host")


def as_before(site: SshSite, number: int, before: str) -> bool:
    """Check whether the original state is restored, except for the tombstone and the event record."""
    lines = traces(site.machines[number]).splitlines()
    kept = [line for line in lines if line.startswith("/var/lib/raftcluster")]
    names = [line.split()[0].rpartition(".")[2].rpartition("/")[2] for line in kept]
    return [line for line in lines if line not in kept] == before.splitlines() and names == [
        "raftcluster",
        "destroyed",
        "log",
        "tombstone",
    ]


def test_leak_scanner_finds_secrets_in_arguments_environment_and_files(tmp_path: Path) -> None:
    with bare(tmp_path, 0, 0) as site, secrets.Watch(PASSWORD, secrets.TOKEN) as watch:

        def shown() -> bool:
            site.admin.output_of("sh", "-c", "sleep 0.5; : $0", PASSWORD)
            site.admin.output_of("env", "TOKEN=rc1.0123456789abcdef.0123456789abcdef.x", "sleep", "0.5")
            return {each.split(":")[0] for each in watch.seen} == {"cmdline", "environ"}

        eventually(shown, what="a process that shows it for half a second is looked at")
        site.admin.write("/var/lib/left-behind", f"the password is {PASSWORD}")
        with tempfile.TemporaryDirectory(prefix="raftcluster-", dir="/tmp") as of_another_test:
            Path(of_another_test, "token").write_text(PASSWORD)  # The machine sees this file, but did not write it.
            assert secrets.files(site.admin, PASSWORD, secrets.TOKEN, since=MARK) == ["/var/lib/left-behind"]


def test_unit_file_passes_systemd_analyze_verify(tmp_path: Path) -> None:
    file = tmp_path / "raftcluster.service"
    text = HostPaths(str(tmp_path)).files()["unit"]
    (tmp_path / "bin").mkdir()
    (tmp_path / "bin" / "raftcluster").symlink_to("/bin/true")
    for words, complaint in ((text, ""), (text.replace("NoNewPrivileges=", "NoNewPrivilege="), "NoNewPrivilege")):
        file.write_text(words)
        done = subprocess.run(["systemd-analyze", "verify", str(file)], capture_output=True, text=True, timeout=60)
        assert (complaint in done.stderr) if complaint else done.stderr == ""
