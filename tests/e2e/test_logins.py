"""Logins at a real sshd: any shell, greetings, refusals, a jump host, noexec folders, BusyBox."""

import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from raftcluster.errors import Refusal
from raftcluster.hosts.remote.facts import query
from raftcluster.hosts.remote.shell import CommandResult
from raftcluster.hosts.remote.ssh import Failure, Login, Ssh, SshFailed
from tests.e2e.daemons import ssh
from tests.e2e.site import KEYS, PASSWORD, USER, SshSite, bare
from tests.support.helpers import eventually

GREETINGS = {
    "bash": (".bashrc", "printf Hello; echo Hello >&2; trap 'echo Bye' EXIT\n"),
    "tcsh": (".cshrc", "echo Hello\n"),
    "zsh": (".zshenv", "echo Hello\n"),
    "fish": (".config/fish/config.fish", "echo Hello\n"),
}
WITH_PASSWORD = f"""
from pathlib import Path
from raftcluster.hosts.remote.passwords import Askpass
from raftcluster.hosts.remote.ssh import Login, Ssh
with Askpass(input()) as ask:
    print(Ssh("mx1.test", Login("{USER}", known_hosts=Path("{KEYS}/known_hosts"), \
askpass=ask.path)).run(["id", "-un"]).out)
"""
CLOSING = """
import socket
server = socket.create_server(("", 2222))
while True:
    with server.accept()[0] as client:
        client.recv(256)
"""


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SshSite]:
    with bare(tmp_path_factory.mktemp("logins"), 1, 1) as found:
        yield found


@dataclass(frozen=True)
class AdminSsh(Ssh):
    """ssh on the administrator's machine."""

    enter: tuple[str, ...] = ()

    def command_line(self) -> list[str]:
        return [*self.enter, *super().command_line()]


def login(site: SshSite, shell: str = "", config: str = "") -> Ssh:
    """As root, or as a new account with that shell."""
    if shell:
        ssh.admit(site.machines[0], (site.folder / "id.pub").read_text(), shell)
        site.machines[0].output_of("sh", "-c", 'usermod --shell "$(command -v $0)" $0', shell)
    site.admin.write("/root/.ssh/config", config)
    how = Login(shell or "root", None, Path(KEYS, "id"), Path(KEYS, "known_hosts"))
    return AdminSsh("mx1.test", how, tuple(site.admin.command([])))


@pytest.mark.parametrize("shell", GREETINGS)
def test_remote_command_output_does_not_depend_on_the_login_shell(site: SshSite, shell: str) -> None:
    remote, (file, greeting) = login(site, shell), GREETINGS[shell]
    site.machines[0].write(f"/home/{shell}/{file}", greeting)
    word = "it's\necho !1 \\\\ $HOME\n"
    result = remote.run(["sh", "-c", 'cat\nprintf %s "$0" >&2\nexit 255', word], "input")
    assert result == CommandResult(255, "input", word)
    running = remote.start(["echo", "listening"])
    assert [running.line(60), running.line(60)] == ["listening", ""]
    running.close()


def test_login_to_a_nologin_account_fails_with_an_explanation(site: SshSite) -> None:
    with pytest.raises(Refusal, match="POSIX shell: This account is currently not available"):
        query(login(site, "nologin"), "/d")


def test_failed_cipher_negotiation_is_reported(site: SshSite) -> None:
    with pytest.raises(SshFailed, match=r"Unable to negotiate.*no matching cipher"):
        query(login(site, config="Ciphers 3des-cbc\n"), "/d")


def test_host_that_closes_the_ssh_connection_is_reported_as_unreachable(site: SshSite) -> None:
    site.machines[0].start("closing", [sys.executable, "-c", CLOSING])
    eventually(lambda: site.machines[0].listens(2222))
    with pytest.raises(SshFailed, match="Connection closed by") as caught:
        query(login(site, config="Port 2222\n"), "/d")
    assert caught.value.failure is Failure.UNREACHABLE


def test_unknown_jump_host_key_fails_without_a_prompt(site: SshSite) -> None:
    config = f"Host mx1.test\nProxyJump jump\nHost jump\nHostName mx1.test\nIdentityFile {KEYS}/id\n"
    remote = login(site, config=config)
    terminal = "import os, sys; os.setsid(); ends = os.openpty(); os.open(os.ttyname(ends[1]), os.O_RDWR); "
    terminal += "os.set_inheritable(ends[0], True); os.execvp(sys.argv[1], sys.argv[1:])"
    at_terminal = AdminSsh(remote.host, remote.login, (sys.executable, "-c", terminal, *site.admin.command([])))
    with pytest.raises(SshFailed, match="at its jump host: Host key verification failed"):
        at_terminal.run(["true"])
    known = login(site, config=f"{config}UserKnownHostsFile {KEYS}/known_hosts\n")
    assert known.run(["uname", "-n"]).out == "mx1\n"


def test_password_login_succeeds_even_if_tmpdir_is_noexec(site: SshSite) -> None:
    login(site)
    site.admin.output_of("mount", "-t", "tmpfs", "-o", "noexec", "tmpfs", "/mnt")
    env, program = ["env", "-u", "XDG_RUNTIME_DIR", "TMPDIR=/mnt"], [sys.executable, "-c", WITH_PASSWORD]
    assert site.admin.output_of(*env, "HOME=/root", *program, stdin=PASSWORD).strip() == USER
    assert (
        "no program can be written and run in a temporary folder"
        in site.admin.run(*env, "HOME=/mnt", *program, stdin=PASSWORD).stderr
    )


def test_busybox_versions_of_required_tools_are_reported_as_missing(site: SshSite) -> None:
    assert query(login(site), "/d").lacks == ()
    for name in ("sha256sum", "setsid", "setpriv"):
        site.machines[0].output_of("ln", "-sf", "/bin/busybox", f"/usr/bin/{name}")
    assert query(login(site), "/d").lacks == ("sha256sum", "setsid", "setpriv")
