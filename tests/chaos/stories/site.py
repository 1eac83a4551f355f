"""The hosts of one story, the operator's terminal, and the manual's procedures for adding and retiring hosts."""

import secrets
import shlex
import threading
import time
from collections.abc import Iterator
from pathlib import Path

from tests.chaos.stories.hosts import Bridge, Host, Outcome, first_address
from tests.chaos.stories.story import ARBITER, HOSTS, OBSERVER, Story

CLUSTER = "mail"
LOOK_SECONDS = 1.5
JOIN_SECONDS = 40.0

interrupted = threading.Event()
"""Once this is set, each story ends at its next pause."""


def pause(seconds: float) -> None:
    if interrupted.wait(seconds):
        raise KeyboardInterrupt


def poll_for(seconds: float, interval: float = LOOK_SECONDS) -> Iterator[None]:
    """Yield at once, and then after each `interval` until `seconds` have passed."""
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        yield
        pause(interval)


class StorySite:
    """All that is done to the hosts goes into the file `transcript`. One thread uses a site."""

    def __init__(self, story: Story, folder: Path) -> None:
        self.folder = folder
        self.has_roster = "roster" in story.traits
        self.firewall_option = "" if "firewall" in story.traits else " --no-firewall"
        self.hosts: dict[str, Host] = {}
        self.in_service: list[Host] = []
        """The operator wants these hosts to be OK, and takes all others to be gone for good."""
        self._names = {name: first_address(name) for name in HOSTS}
        self._has_names = True
        self._write_names()
        self._bridge = Bridge(folder)

    def close(self) -> None:
        for machine in (*self.hosts.values(), self._bridge):
            machine.close()

    def host(self, name: str) -> Host:
        """Return the host of this name, which is installed at its first use."""
        if name not in self.hosts:
            self.hosts[name] = Host(name, self.folder / name, self._bridge)
        return self.hosts[name]

    def answering(self) -> list[Host]:
        """Return the hosts in service whose nodes answer over the network."""
        return [each for each in self.in_service if each.line != "cut" and each.status()]

    def note(self, text: str) -> None:
        with (self.folder / "transcript").open("a") as transcript:
            print(time.strftime("%H:%M:%S"), text, file=transcript)

    def type(self, host: Host, line: str, answer: str = CLUSTER) -> Outcome:
        """Run a shell line that may have `&&`, `|` and `ssh`. A prompt gets the `answer`."""
        self.note(f"{host.name}# {line}")
        for pipeline in line.split(" && "):
            done = Outcome(0, answer)
            for command in pipeline.split(" | "):
                done = self._run(host, command, done.output)
                if done.code:
                    self.note(f"    exit code {done.code}: {done.errors.strip()}")
                    return done
        return done

    def _run(self, host: Host, command: str, typed: str) -> Outcome:
        match shlex.split(command):
            case ["ssh", name, *words]:
                other = self.host(name)
                if other not in self.in_service or "cut" in (host.line, other.line):
                    return Outcome(255, errors=f"ssh: no route to {name}")
                return self._run(other, shlex.join(words), typed)
            case ["systemctl", "start" | "stop" | "restart" as verb, "raftcluster"]:
                return getattr(host, verb)()
            case ["mount", _]:
                return host.mount()
            case ["raftcluster", *_] if "hung" in host.faults:
                return Outcome(7, errors="the operator gives up waiting for a node that hangs")
            case ["raftcluster", *words]:
                return host.run(words, typed)
            case _:
                return host.shell(command)

    def form(self, names: list[str]) -> None:
        hosts = [self.host(name) for name in names]
        self.in_service = list(hosts)
        if self.has_roster:
            self.write_roster()
        else:
            self.type(hosts[0], f"raftcluster init --name {CLUSTER} --node {names[0]}{self.firewall_option}")
        self.gather(hosts[0])

    def gather(self, first: Host) -> None:
        """Start the only member of a new cluster, and let the other hosts in service join it."""
        self.type(first, "systemctl start raftcluster")
        for host in self.in_service:
            if host is not first:
                has_joined = any(self.join(host, first) for _ in poll_for(JOIN_SECONDS))
                assert has_joined, f"{host.name} cannot join a new cluster"

    def join(self, host: Host, member: Host) -> bool:
        """Let an empty host join. Return False if that is refused."""
        if self.has_roster:
            return self.type(host, "systemctl start raftcluster").code == 0
        invite = f"raftcluster invite {host.name}{' --observer' if host.name == OBSERVER else ''}"
        options = f"--node {host.name}{' --arbiter' if host.name == ARBITER else ''}{self.firewall_option}"
        join = f"raftcluster join {member.name}:9777 {options}"
        if self.type(host, f"ssh {member.name} {invite} | {join} && systemctl start raftcluster").code:
            return False
        self.wait_for_role(host)
        return True

    def wait_for_role(self, host: Host) -> None:
        """Give a host that has just started some time to find a leader, and to get its vote if it is to have one."""
        for _ in poll_for(JOIN_SECONDS, LOOK_SECONDS / 3):
            if (status := host.status()) and status["leader"] and status["role"] != "learner":
                return

    def retire(self, host: Host) -> None:
        self.in_service = [each for each in self.in_service if each is not host]

    def write_roster(self) -> None:
        """List the hosts in service with a new secret, and restart those that run, one at a time."""
        names = [each.name for each in self.in_service]
        voters = [each for each in names if each != OBSERVER] or names
        roster = {
            "RAFTCLUSTER_NAME": CLUSTER,
            "RAFTCLUSTER_PEERS": ",".join(voters),
            "RAFTCLUSTER_OBSERVERS": ",".join(each for each in names if each not in voters),
            "RAFTCLUSTER_SECRET_FILE": "/var/lib/secret",
            "RAFTCLUSTER_NO_FIREWALL": "1" if self.firewall_option else "",
        }
        settings = " ".join(f"{name}={value}" for name, value in roster.items() if value)
        self.note(f"# {', '.join(names)} get a new secret, and {settings}")
        secret = secrets.token_hex(32)
        for host in self.in_service:
            host.variables |= roster
            (host.folder / "secret").touch(0o600)
            (host.folder / "secret").write_text(secret)
            if host.is_running:
                self.type(host, "systemctl restart raftcluster")
                self.wait_for_role(host)

    def has_different_rosters(self) -> bool:
        """Return True if a host in service has missed a change of the roster, and so has another secret."""
        return self.has_roster and len({(each.folder / "secret").read_text() for each in self.in_service}) > 1

    def repair(self, host: Host) -> None:
        """Put the host's line and its clock right."""
        if host.line != "good":
            self.note(f"# the line of {host.name} is repaired")
            host.set_line("good")
        self.set_clock_right(host)

    def set_clock_right(self, host: Host) -> None:
        if host.clock_error_days:
            self.note(f"# the clock of {host.name} is set right")
            host.set_clock(0)

    # ---- Names, firewalls and cut lines are obstacles that the operator does not know of.

    def lose_names(self) -> None:
        self.note("# no name resolves")
        self._has_names = False
        self._write_names()

    def restore_names(self) -> None:
        self._has_names = True
        self._write_names()

    def update_name(self, host: Host) -> None:
        """Let the host's name lead to its present address."""
        self._names[host.name] = host.address
        self._write_names()

    def can_know_obstacle(self, host: Host) -> bool:
        """Return True if the host has an obstacle that its node can see. Without a firewall it reads no rules."""
        is_blocked = "blocked" in host.faults and not self.firewall_option
        return is_blocked or not self._has_names or self._has_moved(host)

    def search_network(self, host: Host) -> None:
        """Put right whatever is wrong with the names, and with this host's line and firewall."""
        self.note(f"# the network of {host.name} is searched, and put right")
        self.restore_names()
        self.update_name(host)
        host.unblock()
        host.set_line("good")

    def remove_obstacles(self) -> None:
        self.note("# all names and firewalls are put right")
        self.restore_names()
        for host in self.hosts.values():
            host.unblock()
            self.update_name(host)

    def count_faults(self) -> int:
        """Return the number of faults that each need a repair of their own."""
        of_hosts = (len(each.faults) + self._has_moved(each) + (each.line == "cut") for each in self.in_service)
        return (not self._has_names) + sum(of_hosts)

    def _has_moved(self, host: Host) -> bool:
        return self._names[host.name] != host.address

    def _write_names(self) -> None:
        """Write the file that all hosts have mounted as /etc/hosts."""
        lines = [f"{address} {name}\n" for name, address in self._names.items()] if self._has_names else []
        (self.folder / "hosts").write_text("".join(["127.0.0.1 localhost\n", *lines]))
