"""Returns hosts that have left the cluster to their previous state, and checks that nothing remains."""

import random
import re

from raftcluster.errors import Removed
from raftcluster.hosts.installation.paths import DIRECTORY
from tests.chaos.histories.terminal import SIGNALS, Terminal
from tests.chaos.histories.view import POLL_SECONDS
from tests.chaos.stories.hosts import Host, Outcome
from tests.chaos.stories.rules import Rule, Violation
from tests.chaos.stories.site import CLUSTER, StorySite, pause, poll_for

CLEAR = "destroy --this-host"
DESTROY = f"destroy --every-node --confirm {CLUSTER}"
CLEARING_SECONDS = 90.0
LATEST_INTERRUPTION_SECONDS = 0.3
OWN_RULES = (
    "nft 'table inet site { chain input { type filter hook input priority 0; policy accept; tcp dport 23 drop; }; }'"
)
"""Rules that the host had before raftcluster, and must keep."""
TRACES = f"find /var/lib /run -path '*raftcluster*' '(' ! -type d -o -path {DIRECTORY} ')'; nft -s list ruleset"
"""Lists what raftcluster has put on a host. Without `-s`, the rules would include the countdowns of their elements."""
ARCHIVE = re.compile(rf"{DIRECTORY}-destroyed/[^/]+\.(tombstone|events\.log)")
"""The files that a teardown leaves on purpose, according to the manual."""


class Clearing:
    def __init__(self, site: StorySite, terminal: Terminal, dice: random.Random) -> None:
        self._site = site
        self._terminal = terminal
        self._dice = dice
        self._before: dict[Host, set[str]] = {}

    def empty_host(self, name: str) -> Host:
        """Return the host of this name. At its first use, record its state."""
        host = self._site.host(name)
        if host not in self._before:
            if not self._site.firewall_option:
                host.must(OWN_RULES)
            self._before[host] = _traces(host)
        return host

    def differences(self, host: Host) -> list[str]:
        """Return the files and firewall rules that the host has gained or lost, and whether its node runs."""
        return sorted(_traces(host) ^ self._before[host]) + ["a running node"] * host.is_running

    def clear_as_advised(self, host: Host, removal: Outcome) -> None:
        """Clear a host with the command that `members remove` has printed."""
        advice = removal.output + removal.errors
        if f"raftcluster {CLEAR}" not in advice:
            raise Violation(Rule.CLEARED, f"{advice.strip()!r} does not say how to clear {host.name}")
        if host.exit_code == Removed.exit_code:
            line = f"join {self._site.in_service[0].name}:9777 --node {host.name} --if-needed"
            if self._terminal.run(host, line, "").code == 0:
                raise Violation(Rule.TRUE_ERROR, f"`{line}` reports success on a removed host")
        self.clear_removed(host)

    def clear_removed(self, host: Host) -> None:
        """Clear a host whose cluster goes on. An earlier cluster's tombstone must not pass for the end of this one."""
        if any(host.folder.glob("*-destroyed/*.tombstone")):
            self._site.type(host, f"systemctl stop raftcluster && mv {DIRECTORY} {DIRECTORY}.old")
            if self._terminal.run(host, DESTROY).code == 0:
                raise Violation(Rule.TRUE_ERROR, f"`{DESTROY}` reports success on {host.name}, but the cluster runs")
            self._site.type(host, f"mv {DIRECTORY}.old {DIRECTORY}")
        self.clear(host)

    def clear(self, host: Host) -> None:
        """Clear a host that is not a working member. The first attempt may be a dry run, or be interrupted."""
        line = f"{CLEAR} --confirm {CLUSTER}"
        manner = self._dice.choice(["once", "twice", "dry-run", *SIGNALS])
        if manner in SIGNALS:
            command = self._terminal.begin(host, line)
            pause(self._dice.uniform(0, LATEST_INTERRUPTION_SECONDS))
            command.interrupt(manner)
            command.wait()
        elif manner == "twice":
            self._terminal.finish(host, line, rule=Rule.CLEARED)
        elif manner == "dry-run" and host.has_data and not host.is_running:
            before = _traces(host)
            self._terminal.finish(host, f"{CLEAR} --dry-run", rule=Rule.CLEARED)
            if changed := _traces(host) ^ before:
                raise Violation(Rule.BAD_ARGUMENTS, f"a dry run on {host.name} has changed {sorted(changed)}")
        self._terminal.finish(host, line, rule=Rule.CLEARED)
        self.check(host)

    def check(self, host: Host) -> None:
        """Wait until the host is as it was before."""
        for _ in poll_for(CLEARING_SECONDS, 2 * POLL_SECONDS):
            if not (left := self.differences(host)):
                return
        raise Violation(Rule.CLEARED, f"{host.name} differs from its previous state in {left}")


def _traces(host: Host) -> set[str]:
    return {line.strip() for line in host.shell(f"set +e; {TRACES}").output.splitlines() if not ARCHIVE.fullmatch(line)}
