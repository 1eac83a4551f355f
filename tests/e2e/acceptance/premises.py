"""The machines of the manual, before raftcluster is set up: mx1 to mx4, a workstation, and `far`, which sends mail."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

from tests.e2e.acceptance.images import ADMIN
from tests.e2e.acceptance.terminal import Terminal
from tests.e2e.daemons import ssh
from tests.e2e.hosts import Hosts
from tests.e2e.machines import Machine
from tests.e2e.site import PASSWORD

DOMAIN = "example.org"
MAIL_HOSTS = (1, 2, 3, 4)
WORKSTATION = 5
FAR = 6
HOST_KEY = "/etc/ssh/ssh_host_ed25519_key"
ONLY_SSH = """
table inet workstation {
    chain in { type filter hook input priority 0; policy drop; iif lo accept; tcp sport 22 accept; }
    chain out { type filter hook output priority 0; policy drop; oif lo accept; tcp dport 22 accept; }
}
"""
FIRST_BOOT = f"""
ssh-keygen -q -t ed25519 -N '' -f {HOST_KEY}
chpasswd
postconf -e "myhostname = $(hostname).{DOMAIN}"
systemctl start systemd-user-sessions nftables ssh postfix
"""


@dataclass(frozen=True)
class Premises:
    """A terminal on each machine."""

    mail_hosts: list[Terminal]
    workstation: Terminal
    far: Terminal

    def allow_root_logins(self, origin: Terminal) -> None:
        """Let the user of a terminal log in to the mail hosts as root, with a key and without questions."""
        origin.type("ssh-keygen -q -t ed25519 -N '' -f ~/.ssh/id_ed25519; echo 'User root' >.ssh/config")
        public = origin.type("cat .ssh/id_ed25519.pub")
        host_keys = {}
        for host in self.mail_hosts:
            host.machine.output_of("sh", "-ec", "mkdir -p /root/.ssh; cat >>/root/.ssh/authorized_keys", stdin=public)
            host_keys[full_name(host)] = host.machine.output_of("cat", f"{HOST_KEY}.pub").strip()
        origin.machine.write("/etc/ssh/ssh_known_hosts", ssh.known(host_keys))


def full_name(host: Terminal) -> str:
    return f"{host.machine.name}.{DOMAIN}"


@contextmanager
def booted(folder: Path, host_root: str, workstation_root: str) -> Iterator[Premises]:
    """Boot all machines. The mail hosts run Debian's own services, with its default configuration."""
    with ExitStack() as stack:
        hosts = stack.enter_context(Hosts(FAR))
        mail_hosts = [Machine(hosts, number, folder, systemd=True, root=host_root) for number in MAIL_HOSTS]
        workstation = Machine(hosts, WORKSTATION, folder, name="workstation", root=workstation_root)
        far = Machine(hosts, FAR, folder, name="far")
        names = {f"{each.name}.{DOMAIN} {each.name}": each.address for each in mail_hosts}
        for machine in (*mail_hosts, workstation, far):
            stack.enter_context(machine)
            # Debian's installer maps a host's own name to a loopback address.
            own = {name: "127.0.1.1" for name, address in names.items() if address == machine.address}
            machine.names({**names, **own, "far.example.net far": far.address})
            machine.write("/etc/resolv.conf", "")
        for machine in mail_hosts:
            stack.callback(_save_journal, machine, folder)
            machine.output_of("sh", "-ec", FIRST_BOOT, stdin=f"{ADMIN}:{PASSWORD}\n", timeout=240)

        hosts.run(WORKSTATION, "nft", ONLY_SSH).check_returncode()
        assert hosts.listens(1, 22, origin=WORKSTATION), "the workstation cannot reach sshd"
        assert not hosts.reaches(WORKSTATION, 1, 9777), "the workstation reaches more than sshd"
        assert not hosts.reaches(1, WORKSTATION, 9777), "the workstation can be reached"
        yield Premises([Terminal(each) for each in mail_hosts], Terminal(workstation, ADMIN), Terminal(far))


def _save_journal(machine: Machine, folder: Path) -> None:
    (folder / f"{machine.name}-journal.log").write_text(machine.run("journalctl", "--merge").stdout)
