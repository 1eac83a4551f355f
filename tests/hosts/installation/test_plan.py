"""The steps of a push on a host, passwords for sudo and ssh, and the conditions of an upgrade; without hosts."""

import base64
import io
import subprocess
import tarfile
import zipfile
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

import pytest

from raftcluster.errors import MissingPrivilege, PushFailed, Refusal
from raftcluster.hosts.installation.artefact import Wheel, seal
from raftcluster.hosts.installation.paths import HostPaths
from raftcluster.hosts.installation.rollout import InstallStep, Rollout, Work, failed, plan
from raftcluster.hosts.installation.target import InstalledState, TargetHost, packed
from raftcluster.hosts.installation.upgrade import unready
from raftcluster.hosts.remote.passwords import Askpass, Sudo
from raftcluster.hosts.remote.shell import CommandResult, LocalShell, RunningCommand
from tests.hosts.installation.samples import ARTEFACT, FACTS, OURS, PYTHON

PLACE = HostPaths()
RUNNING = f"/opt/raftcluster/releases/{ARTEFACT.id}/venv/bin/python"
DONE = InstalledState(True, ARTEFACT.hash, True, PLACE.digest, ARTEFACT.id, True, RUNNING)
ALL = [
    InstallStep.COPY,
    InstallStep.INSTALL,
    InstallStep.ARRANGE,
    InstallStep.SWITCH,
    InstallStep.ENTER,
    InstallStep.START,
    InstallStep.VERIFY,
]


def steps(found: InstalledState, *, enter: bool = True, upgrade: bool = False) -> list[InstallStep]:
    return plan(found, ARTEFACT, PLACE, enter=enter, upgrade=upgrade, host="mx1")


def test_install_plan_for_a_fresh_host_includes_every_step() -> None:
    assert steps(InstalledState()) == ALL
    assert steps(InstalledState(), enter=False) == ALL[:4]


@pytest.mark.parametrize("done", range(1, len(ALL)))
def test_install_plan_skips_completed_steps(done: int) -> None:
    """A push completes one that was interrupted after any step."""
    found = InstalledState(begun=True)
    for step in ALL[:done]:
        found = {
            InstallStep.COPY: replace(found, copied=ARTEFACT.hash),
            InstallStep.INSTALL: replace(found, installed=True),
            InstallStep.ARRANGE: replace(found, arranged=PLACE.digest),
            InstallStep.SWITCH: replace(found, current=ARTEFACT.id),
            InstallStep.ENTER: replace(found, node=True),
            InstallStep.START: replace(found, running=RUNNING),
        }[step]
    assert steps(found) == ALL[done:]


def test_installing_over_a_different_release_requires_the_upgrade_option() -> None:
    older = replace(
        DONE, copied="", installed=False, current="older", running="/opt/raftcluster/releases/older/venv/bin/python"
    )
    with pytest.raises(Refusal, match="mx1 is a node of another release, older") as caught:
        steps(older)
    assert "--upgrade" in caught.value.remedy
    assert steps(older, upgrade=True) == [
        InstallStep.COPY,
        InstallStep.INSTALL,
        InstallStep.SWITCH,
        InstallStep.START,
        InstallStep.VERIFY,
    ]
    assert steps(replace(older, node=False, running=""), enter=False) == [
        InstallStep.COPY,
        InstallStep.INSTALL,
        InstallStep.SWITCH,
    ]


def test_same_version_is_not_reinstalled_unless_an_upgrade_is_requested() -> None:
    running = "/opt/raftcluster/releases/rebuilt/venv/bin/python"
    member = InstalledState(begun=True, current="rebuilt", node=True, running=running, version=ARTEFACT.version)
    assert steps(member) == [InstallStep.VERIFY]
    assert steps(replace(member, running="")) == [InstallStep.START, InstallStep.VERIFY]
    assert InstallStep.SWITCH in steps(member, upgrade=True)
    with pytest.raises(Refusal, match=r"another release, 0\.0\.9"):
        steps(replace(member, version="0.0.9"))


def test_existing_package_installation_is_never_replaced() -> None:
    packaged = InstalledState(adopted="/usr/bin/raftcluster", version="0.0.9")
    assert steps(packaged) == [InstallStep.ENTER, InstallStep.START, InstallStep.VERIFY]
    assert steps(packaged, enter=False) == []
    member = replace(packaged, node=True, running="/usr/lib/raftcluster/releases/a/venv/bin/python")
    assert steps(member) == [InstallStep.VERIFY]
    assert steps(replace(member, version=ARTEFACT.version), upgrade=True) == [InstallStep.VERIFY]
    with pytest.raises(Refusal, match="upgrade the Debian package"):
        steps(member, upgrade=True)


def test_install_plan_reinstalls_a_release_with_a_checksum_mismatch() -> None:
    assert steps(replace(DONE, copied="f" * 64)) == [InstallStep.COPY, InstallStep.INSTALL, InstallStep.VERIFY]


def test_installation_state_is_parsed_from_key_value_lines() -> None:
    text = f"begun=yes\ncopied={ARTEFACT.hash}\ninstalled=yes\ncurrent=abc\nnode=yes\nrunning=/a/b=c\n"
    assert InstalledState.parse(text) == InstalledState(True, ARTEFACT.hash, True, "", "abc", True, "/a/b=c")
    assert InstalledState.parse("") == InstalledState()


def test_installed_scripts_have_valid_posix_shell_syntax(tmp_path: Path) -> None:
    for name, text in PLACE.files().items():
        (tmp_path / name).write_text(text)
    for name in ("supervise", "uninstall"):
        subprocess.run(["sh", "-n", str(tmp_path / name)], check=True)
    unit = PLACE.files()["unit"]
    assert "AmbientCapabilities=CAP_NET_ADMIN\n" in unit
    assert "User=raftcluster\n" in unit
    assert HostPaths(prefix="/srv/x").digest != PLACE.digest


def test_artefact_is_packed_into_a_single_tar_archive(tmp_path: Path) -> None:
    (tmp_path / "wheels").mkdir()
    (tmp_path / "wheels" / "raftcluster-0.1.0-py3-none-any.whl").write_bytes(b"\0\xff")
    sealed = seal(tmp_path)
    with tarfile.open(fileobj=io.BytesIO(base64.b64decode(packed(sealed)))) as tar:
        held = {each.name: tar.extractfile(each) for each in tar}
        assert {name: file.read() for name, file in held.items() if file is not None} == {
            "SHA256SUMS": sealed.sums.encode(),
            "wheels/raftcluster-0.1.0-py3-none-any.whl": b"\0\xff",
        }


# --- a host that says what was asked of it


@dataclass
class Recorded:
    """Records commands, and fails for those with `fail_at`."""

    fail_at: str = ""
    kind: str = ""
    host: str = "mx1"
    ran: list[tuple[list[str], str]] = field(default_factory=list)

    def run(self, words: Sequence[str], given: str = "", seconds: float = 0) -> CommandResult:
        self.ran.append((list(words), given))
        if self.fail_at and any(self.fail_at in each for each in words):
            return CommandResult(1, "", "it broke")
        return CommandResult(0, self.kind if words == ["sh", "-s"] else "", "")

    def start(self, words: Sequence[str]) -> RunningCommand:
        raise AssertionError(words)


def target(shell: Any, **facts: Any) -> TargetHost:
    return TargetHost("mx1", shell, replace(FACTS, **facts), PLACE)


@pytest.mark.parametrize("kind", ["root", "free"])
def test_sudo_password_is_not_sent_unless_required(kind: str) -> None:
    shell = Recorded(kind=kind)
    Sudo(shell, "secret-word").run(["id"], "given")
    assert shell.ran[-1][0][-1] == "id"
    assert "secret-word" not in str(shell.ran)


def test_sudo_password_is_passed_only_on_stdin() -> None:
    shell = Recorded(kind="password")
    Sudo(shell, "secret-word").run(["raftcluster", "join"], "rc1.token")
    assert "secret-word" not in str([each for each, _ in shell.ran])
    assert [each for _, each in shell.ran[1:]] == ["secret-word\n", "secret-word\n\nrc1.token"]
    assert "secret-word" not in repr(Sudo(shell, "secret-word"))


@pytest.mark.parametrize("kind", ["none", "password"])
def test_sudo_fails_if_the_account_cannot_become_root(kind: str) -> None:
    with pytest.raises(MissingPrivilege, match="mx1: the account cannot become root"):
        Sudo(Recorded(kind=kind, fail_at="true"), "secret-word").run(["id"])


def test_step_that_is_cut_off_does_not_claim_that_nothing_happened() -> None:
    class Cut(Recorded):
        def run(self, words: Sequence[str], given: str = "", seconds: float = 0) -> CommandResult:
            return LocalShell().run(["sleep", "60"], "", 0.01)

    with pytest.raises(PushFailed, match="did not finish"):
        target(Cut()).switch("1")


def test_installation_requires_root() -> None:
    with pytest.raises(MissingPrivilege, match="keeper is not root on mx1"):
        target(Recorded()).check(ARTEFACT, InstalledState())


@pytest.mark.parametrize(
    ("host", "foreign", "fitting"),
    [
        ({"architecture": "aarch64"}, "manylinux2014_x86_64", "manylinux2014_aarch64.manylinux_2_17_aarch64"),
        ({"architecture": "ppc64"}, "linux_ppc64le", "linux_ppc64"),
        ({"architecture": "x86_64", "is_musl": True}, "manylinux_2_28_x86_64", "musllinux_1_2_x86_64"),
        ({"architecture": "x86_64", "glibc": 36}, "musllinux_1_2_x86_64", "manylinux_2_36_x86_64"),
        ({"architecture": "x86_64", "glibc": 17}, "manylinux_2_28_x86_64", "manylinux2014_x86_64"),
    ],
)
@pytest.mark.parametrize("name", ["python-3.15.1-cp315-cp315-{}.tar.gz", "cffi-2-cp315-cp315-{}.whl"])
def test_host_is_refused_unless_python_and_each_library_are_for_its_platform(name, host, foreign, fitting):
    def check(tag):
        names = [PYTHON.replace("manylinux_2_17_x86_64", fitting), OURS, name.format(tag)]
        artefact = replace(ARTEFACT, wheels=tuple(Wheel(each, "", 1) for each in names))
        target(Recorded(), root=True, **host).check(artefact, InstalledState())

    with pytest.raises(Refusal, match=f"mx1 is {host['architecture']}.*, which cannot run {name.format(foreign)}"):
        check(foreign)
    check(fitting)


def test_artefact_without_python_is_refused() -> None:
    old = replace(ARTEFACT, wheels=ARTEFACT.wheels[1:])
    with pytest.raises(Refusal, match="which has no Python"):
        target(Recorded(), root=True).check(old, InstalledState())


@pytest.mark.parametrize(("file", "warnings"), [("extension.cpython-315-x86_64-linux-gnu.so", 0), ("extension.pyi", 1)])
def test_missing_c_extension_is_reported_once_before_any_host_is_changed(tmp_path, file, warnings):
    (tmp_path / "wheels").mkdir()
    (tmp_path / "wheels" / PYTHON).touch()
    with zipfile.ZipFile(tmp_path / "wheels" / OURS, "w") as wheel:
        wheel.writestr(f"raftcluster/native/{file}", "content")
    works = [Work(target(Recorded(), root=True)) for _ in range(3)]
    said = []
    Rollout(seal(tmp_path), "", lambda host, text: said.append(text)).look(works)
    assert len([text for text in said if "no C extension" in text and "workstation" in text]) == warnings
    assert failed(works) is None


def test_pre_install_check_rejects_a_host_with_missing_tools() -> None:
    with pytest.raises(Refusal, match="mx1 lacks flock, useradd"):
        target(Recorded(), root=True, lacks=("flock", "useradd")).check(ARTEFACT, InstalledState())


def test_non_json_output_raises_an_error_that_names_the_host() -> None:
    with pytest.raises(PushFailed, match="mx1: raftcluster printed no JSON"):
        target(Recorded(), root=True).command("status")


def test_failed_first_installation_is_rolled_back() -> None:
    shell = Recorded(fail_at="install --quiet")
    work = Work(target(shell, root=True))
    said: list[str] = []
    rollout = Rollout(ARTEFACT, "", lambda host, text: said.append(text))
    rollout.look([work])
    assert work.left == ALL[:4]
    work.left.remove(InstallStep.COPY)  # nothing lies at /nowhere
    rollout.prepare([work])
    assert work.undone
    assert said[-2:] == ["failed: mx1: it broke", "restored to its previous state"]
    assert PLACE.files()["uninstall"] in shell.ran[-1][0]
    error = failed([work])
    assert error is not None
    assert error.subject == "mx1"


# --- the gate of an upgrade


def status(name: str, role: str, **row: Any) -> dict[str, Any]:
    rows = [{"id": each, "name": each, "linked": True, "trails_by": 0, **row} for each in ("mx1", "mx2")]
    return {"name": name, "role": role, "leader": "mx1", "members": rows, "failure": None, "storage": "ok"}


def test_upgrade_waits_until_the_cluster_is_ready() -> None:
    one, two = status("mx1", "leader"), status("mx2", "voter", trails_by=None)
    assert unready({"mx1": one, "mx2": two}) == ""
    away = [{**row, "role": "learner"} for row in one["members"][1:]]
    assert unready({"mx1": {**one, "members": away}, "mx2": two}) == "mx2 does not vote yet"
    assert "agree on the leader" in unready({"mx1": {**one, "role": "voter", "leader": "mx2"}, "mx2": two})
    assert unready({"mx2": two}) == "", "the leader may be on another host"
    assert "not connected to mx1" in unready({"mx1": status("mx1", "leader", linked=False), "mx2": two})
    assert "trails by 2000" in unready({"mx1": status("mx1", "leader", trails_by=2000), "mx2": two})
    assert unready({"mx1": one, "mx2": {**two, "storage": "full"}}) == "mx2: see its status"
    assert (
        unready({"mx2": {**two, "copies": [{"step": "installing"}]}}) == "mx2 is still receiving a copy of the tables"
    )


def test_upgrade_does_not_wait_for_observers_that_are_not_being_upgraded() -> None:
    leader = status("mx1", "leader")
    leader["members"].append({"id": "web1", "name": "web1", "role": "observer", "linked": False, "trails_by": None})
    assert unready({"mx1": leader}) == ""
    assert unready({"mx1": leader, "web1": status("web1", "observer")}) == "mx1 is not connected to web1"


# --- the password's way to ssh


def test_askpass_answers_the_password_prompt_only() -> None:
    with Askpass("pass word'\"$x") as ask:
        ssh = ["sh", "-c", '"$1" "$2"; exit', "NumberOfPasswordPrompts=1", str(ask.path)]
        folder = ask.path.parent
        assert folder.stat().st_mode & 0o777 == 0o700
        for _ in range(2):
            assert LocalShell().run([*ssh, "keeper@mx1's password: "]).out == "pass word'\"$x\n"
        together = [subprocess.Popen([*ssh, "Password:"], stdout=subprocess.PIPE, text=True) for _ in range(4)]
        assert [each.communicate(timeout=60)[0] for each in together] == ["pass word'\"$x\n"] * 4
        assert LocalShell().run([*ssh, "Enter passphrase for key '/root/id': "]).status == 1
        held = b"".join(each.read_bytes() for each in folder.iterdir() if each.is_file())
        assert b"pass word" not in held
    assert not folder.exists()
