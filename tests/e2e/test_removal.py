"""The removal of the software that a push has installed is interrupted before each of its commands."""

import json
import re
from functools import partial
from pathlib import Path

import pytest

from raftcluster.hosts.installation import scripts
from raftcluster.hosts.installation.paths import COMMAND, FILES, MARKS, OPTIONS, UNIT, HostPaths
from raftcluster.membership.teardown.cleanup import MARKER
from tests.e2e.machines import Machine
from tests.e2e.site import KEYS, bare, traces
from tests.support.helpers import eventually

pytestmark = pytest.mark.nightly(part="setups")

PLACE = HostPaths()
ID = "0123456789abcdef"
RELEASE = r"""
mkdir -p "$release/venv/bin"
: >"$release/SHA256SUMS"
: >"$release/installed"
printf '#!/bin/sh\nexit 1\n' >"$release/venv/bin/raftcluster"
chmod 755 "$release/venv/bin/raftcluster"
"""
ENDED = """
ln -sfn releases/$1 $2/current
ln -sfn current/venv/bin $2/bin
: >/var/log/raftcluster.log
mkdir -p $3/destroyed
echo a-tombstone >$3/destroyed/1.tombstone
[ ! -d /run/systemd/system ] || systemctl enable --quiet raftcluster
"""


def installed(machine: Machine) -> None:
    """Put the machine in the state after a push and the destruction of its cluster."""
    files, here = PLACE.files(), [PLACE.prefix, PLACE.directory, ID]
    machine.output_of("sh", "-c", scripts.HEAD + "lock\n" + RELEASE, "sh", *here)
    words = [PLACE.digest, files["unit"], files["supervise"], files["uninstall"], ""]
    machine.output_of("sh", "-c", scripts.HEAD + scripts.ARRANGE, "sh", *here, *words)
    machine.output_of("sh", "-c", ENDED, "sh", ID, PLACE.prefix, PLACE.directory)
    machine.write(f"{PLACE.directory}/{MARKER}", json.dumps({"software": PLACE.prefix}, indent=2))
    machine.write(f"{MARKS}/raftcluster.member", json.dumps({"cluster": "mail"}))


def resumed(machine: Machine, systemd: bool) -> None:
    """Resume the removal: first as the host's next boot would, then as an administrator would."""
    if systemd:
        machine.run("systemctl", "daemon-reload")
        machine.run("systemctl", "start", "raftcluster")
        eventually(partial(ended, machine), what="the unit has ended")
    else:
        machine.run("sh", "-c", '[ ! -x "$1" ] || "$1"', "sh", f"{PLACE.prefix}/supervise")
    if machine.run("test", "-e", PLACE.prefix).returncode == 0:
        machine.output_of("sh", "-c", PLACE.files()["uninstall"], "sh")


def ended(machine: Machine) -> bool:
    state = machine.run("systemctl", "is-active", "raftcluster").stdout.strip()
    return state in ("inactive", "failed", "unknown")


@pytest.mark.timeout(900)
def test_uninstall_can_resume_after_an_interruption_at_any_command(tmp_path: Path) -> None:
    lines = PLACE.files()["uninstall"].splitlines()
    first = next(number for number, line in enumerate(lines) if line.startswith(f"rm -f {PLACE.prefix}/arranged"))
    places = [n for n in range(first, len(lines)) if not re.match(r"\s*(fi|else|elif|done)\b", lines[n])]
    assert len(places) > 20
    with bare(tmp_path, 2, 0, systemd=1) as site:
        for machine, systemd in zip(site.machines, (False, True), strict=True):
            machine.run("rm", "-rf", PLACE.directory)
            before = traces(machine)
            for number in places[:: 4 if systemd else 1]:  # a unit that is to be started again is given two seconds
                installed(machine)
                cut = "\n".join([*lines[:number], "kill -9 $$", *lines[number:]])
                machine.run("sh", "-c", cut, "sh", "destroyed")
                look = machine.output_of(
                    "sh", "-c", scripts.HEAD + scripts.LOOK, "sh", PLACE.prefix, PLACE.directory, ID
                )
                whole = re.search("^(arranged|installed|copied)=", look, re.MULTILINE) is not None
                assert whole is (number == first), f"what is begun to be removed is no release: {lines[number]}"
                resumed(machine, systemd)
                kept = machine.output_of("find", PLACE.directory, "-mindepth", "1").split()
                assert [Path(each).name for each in kept] == ["destroyed", "1.tombstone"], lines[number]
                machine.output_of("rm", "-r", PLACE.directory)
                assert traces(machine) == before, lines[number]


def test_uninstall_keeps_shared_tables(tmp_path: Path) -> None:
    with bare(tmp_path, 1, 0) as site:
        (machine,) = site.machines
        machine.run("rm", "-rf", PLACE.directory)
        installed(machine)
        assert machine.output_of("stat", "-c", "%U %a", FILES) == "raftcluster 755\n"
        machine.output_of("install", "-o", "raftcluster", "-m", "644", "/dev/null", f"{FILES}/recipients.table")
        done = machine.run(f"{PLACE.prefix}/uninstall", "destroyed")
        assert (done.returncode, f"the tables in {FILES} stay" in done.stderr) == (0, True)
        assert machine.output_of("stat", "-c", "%U %a", FILES, f"{FILES}/recipients.table") == "root 755\nroot 644\n"
        assert machine.run("id", "raftcluster").returncode != 0


def test_uninstall_waits_for_the_files_of_the_node_and_keeps_those_of_the_operator(tmp_path: Path) -> None:
    with bare(tmp_path, 1, 0) as site:
        (machine,) = site.machines
        machine.run("rm", "-rf", PLACE.directory)
        installed(machine)
        machine.output_of("touch", f"{PLACE.directory}/last.backup", f"{PLACE.directory}/events.log.1")
        machine.output_of(f"{PLACE.prefix}/uninstall", "destroyed")
        assert machine.run("test", "-e", PLACE.prefix).returncode == 0
        machine.output_of("rm", f"{PLACE.directory}/events.log.1")
        machine.output_of(f"{PLACE.prefix}/uninstall", "destroyed")
        assert machine.run("test", "-e", PLACE.prefix).returncode != 0
        assert machine.output_of("ls", PLACE.directory).split() == ["destroyed", "last.backup"]


def test_uninstall_keeps_the_service_user_if_it_still_owns_files(tmp_path: Path) -> None:
    with bare(tmp_path, 1, 0) as site:
        (machine,) = site.machines
        for path, *kind in (
            ("/mnt/nas/backups/mail/mx1", "-d", "-o", "raftcluster", "-m", "700"),
            ("/etc/raftcluster.secret", "-g", "raftcluster", "-m", "640", "/dev/null"),
        ):
            installed(machine)
            machine.output_of("install", *kind, path)
            assert f"no later user gets {path}" in machine.run(f"{PLACE.prefix}/uninstall", "destroyed").stderr
            machine.output_of("useradd", "--system", "successor")
            assert "successor" not in machine.output_of("stat", "-c", "%U %G", path)
            machine.output_of(
                "sh", "-ec", f"test ! -e {PLACE.prefix}; rm -r {path}; userdel successor; userdel raftcluster"
            )


@pytest.mark.parametrize("is_from_0_7", [False, True])
def test_uninstall_preserves_the_permissions_of_a_symlinked_data_directory(tmp_path: Path, is_from_0_7: bool) -> None:
    with bare(tmp_path, 1, 0) as site:
        (machine,) = site.machines
        machine.output_of("sh", "-ec", f"mkdir -m 750 /srv/data; ln -sT /srv/data {PLACE.directory}")
        installed(machine)
        if is_from_0_7:
            machine.output_of("sed", "-i", "s/^was .*/was 0:0 777/", f"{PLACE.prefix}/before")
        machine.output_of("chown", "-R", "raftcluster:", "/srv/data")
        machine.output_of(f"{PLACE.prefix}/uninstall", "destroyed")
        assert machine.output_of("stat", "-c", "%U:%G %a", "/srv/data") == "root:root 750\n"


def test_uninstall_succeeds_despite_a_broken_pip_installation(tmp_path: Path) -> None:
    with bare(tmp_path, 1, 1) as site:
        (machine,) = site.machines
        machine.write(COMMAND, "#!/bin/sh\nexit 1\n", "755")
        machine.write(UNIT, f"[Service]\nExecStart={COMMAND} serve\n")
        code, _, said = site.command("push", "--identity", f"{KEYS}/id", "--user", "root", "--remove", *site.names)
        assert code == 0, said


@pytest.mark.timeout(600)
def test_destroy_completes_despite_a_slow_file_ownership_scan(tmp_path: Path, artefact: Path) -> None:
    with bare(tmp_path, 1, 1, systemd=2) as site:
        (machine,) = site.machines
        login = ["--identity", f"{KEYS}/id", "--user", "root", "--artefact", str(artefact)]
        code, _, said = site.command("setup", *login, "--name", "mail", *site.names)
        assert code == 0, said
        machine.write("/usr/sbin/find", '#!/bin/sh\n[ "$1" != / ] || exec sleep 600\nexec /usr/bin/find "$@"\n', "755")
        done = machine.run(COMMAND, "destroy", "--confirm", "mail", timeout=180)
        assert done.returncode == 0, done.stderr
        assert "still installed" not in done.stderr
        eventually(lambda: machine.run("test", "-e", PLACE.prefix).returncode != 0)


def test_uninstall_deletes_the_leftover_membership_file(tmp_path: Path, artefact: Path) -> None:
    with bare(tmp_path, 1, 1, systemd=2) as site:
        (machine,) = site.machines
        login = ["--identity", f"{KEYS}/id", "--user", "root", "--artefact", str(artefact)]
        code, told, said = site.command("push", *login, "--no-join", *site.names)
        assert code == 0, (told, said)
        machine.write("/etc/raftcluster.secret", bytes(range(32)).hex(), "640")
        machine.output_of("chgrp", "raftcluster", "/etc/raftcluster.secret")
        settings = (
            "RAFTCLUSTER_NAME=mail\nRAFTCLUSTER_PEERS=mx1.test\nRAFTCLUSTER_SECRET_FILE=/etc/raftcluster.secret\n"
        )
        machine.write(OPTIONS, settings)
        machine.output_of("systemctl", "start", "raftcluster")
        eventually(lambda: machine.run(PLACE.program, "health").returncode == 0, what="the host is a member")
        assert machine.output_of("find", MARKS, "-name", "*.member") != ""

        refused = machine.run(f"{PLACE.prefix}/uninstall")
        assert "a node is in" in refused.stderr
        assert machine.output_of("find", MARKS, "-name", "*.member") != ""

        machine.output_of("systemctl", "stop", "raftcluster")
        machine.output_of("rm", "-r", PLACE.directory)
        machine.output_of(f"{PLACE.prefix}/uninstall")
        assert machine.run("test", "-e", MARKS).returncode != 0
