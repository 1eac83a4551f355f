"""The preflight checks, which find what prevents hosts from becoming nodes and suggest a command to fix each failure.

The checks do not modify any host, although each host listens on its cluster port during the port tests. A check that
cannot be performed is `UNKNOWN`, never `PASSED`. nft does not show iptables-legacy rules, so the firewall check misses
them, but the port tests catch them.
"""

import platform
import shlex
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, replace
from enum import StrEnum
from ipaddress import ip_address
from pathlib import Path
from typing import Any, Final

from raftcluster.errors import ChecksFailed
from raftcluster.hosts.discovery.candidate import PORT, Candidate, Reach
from raftcluster.hosts.discovery.host_checks import Checked, CheckedHost, product_mismatch
from raftcluster.hosts.discovery.ssh_config import ssh_to
from raftcluster.hosts.firewall.foreign_rules import Obstacle, obstacles
from raftcluster.hosts.firewall.table import is_node_table
from raftcluster.hosts.preflight.connectivity import PERL, WORKERS, PortHost, PortResults, connect_all
from raftcluster.hosts.remote.facts import HostFacts
from raftcluster.hosts.remote.shell import LocalShell, Shell
from raftcluster.hosts.remote.ssh import OR_ASK_PASS, Failure, Login, SshFailed
from raftcluster.internal import limits
from raftcluster.internal.concurrency.threads import ThreadPool
from raftcluster.internal.system.volumes import unfit_storage
from raftcluster.transport import sockets

FREE_BYTES: Final = 2 * limits.GIB
"""Minimum free disk space: enough for the software (about 250 MiB), the log, a million triplets and a snapshot."""
PROTECTED: Final = ("/boot", "/etc", "/home", "/root", "/tmp", "/usr", "/var/tmp")
"""The folders that the systemd unit hides from the node, or makes read-only."""
_INSTALL: Final = {
    **dict.fromkeys(("apt-get", "dnf", "zypper"), "install -y"),
    "pacman": "-S --noconfirm",
    "apk": "add",
}
"""The arguments that precede the package names, by package manager."""
_UNREACHED: Final = {
    Reach.ANOTHER: "another host answers",
    Reach.REFUSED: "refused",
    Reach.SILENT: "no answer",
    Reach.UNREACHABLE: "no route",
    Reach.UNRESOLVED: "the name is not known there",
}


class Check(StrEnum):
    """The preflight checks, in report order. A check may be impossible to perform if an earlier one failed."""

    RESOLVES = "name resolves"
    SSH = "SSH reachable"
    ACCOUNT = "this account works"
    PRIVILEGE = "privilege"
    REALM = "trust realm"
    INSTALLED = "existing installation"
    TOOLS = "tools"
    DISK = "disk"
    CLOCK = "clock"
    FIREWALL = "firewall"
    INWARD = "others reach its port"
    OUTWARD = "it reaches others' ports"


class Outcome(StrEnum):
    """The outcome of one check on one host."""

    PASSED = "passed"
    FAILED = "failed"
    UNKNOWN = "unknown"
    """The check could not be performed or was inconclusive. Its message, or another failed check, gives the reason."""


@dataclass(frozen=True, slots=True)
class CheckResult:
    """The result of one check on one host."""

    host: str
    check: Check
    outcome: Outcome
    said: str
    remedy: str = ""
    """How to fix the problem, usually as a command. Set only if the check failed or may have failed.

    Run the command in a root shell on that host, unless the remedy says otherwise.
    """


@dataclass(frozen=True, slots=True)
class Report:
    """The results of the preflight checks, as `examine` returns them."""

    rows: tuple[CheckResult, ...]
    """The result of each check on each host, grouped by host and in the order of the checks."""

    @property
    def failed(self) -> tuple[CheckResult, ...]:
        """The rows of the failed checks, excluding checks that could not be performed."""
        return tuple(each for each in self.rows if each.outcome is Outcome.FAILED)

    @property
    def error(self) -> ChecksFailed | None:
        """An error naming the hosts that failed checks, or None if no check failed."""
        if not self.failed:
            return None
        names = ", ".join(dict.fromkeys(each.host for each in self.failed))
        return ChecksFailed(
            f"{len(self.failed)} of {len(self.rows)} checks failed, on {names}",
            subject=names,
            remedy="run the remedy printed for each, then check again",
        )

    def as_dict(self) -> dict[str, Any]:
        """Return the rows and the error as a JSON-serializable dict."""
        error = self.error
        return {"rows": [asdict(each) for each in self.rows], "error": None if error is None else error.as_dict()}


Finding = tuple[Outcome, str, str]
"""The result of a preflight check, as (outcome, message, remedy)."""


def examine(
    checked: Checked,
    shell: Callable[[Candidate], Shell],
    here: HostFacts | None,
    *,
    login: Login,
    directory: str,
    port: int = PORT,
) -> Report:
    """Run all checks on the hosts in `checked`.

    This host, whose facts are `here`, takes part in the port tests only if it has a node. A workstation needs only SSH.
    """
    ports = connect_all(_port_hosts(checked.hosts, shell, here, port))
    ports = _excusing_leftover_tables(ports, checked.hosts)
    ports = _excusing_taken_ports(ports, checked.hosts, here)
    with ThreadPool(WORKERS, "raftcluster-preflight") as pool:
        keys = list(pool.map(lambda each: _presented_keys(each, login), checked.hosts))
    own = {each.name: list(host_findings(each, directory, checked)) for each in checked.hosts}
    opening = {}
    for name, findings in own.items():
        # IPv4 and IPv6 each have a finding, but a single ufw command opens the port for both.
        remedies = dict.fromkeys(remedy for check, (_, _, remedy) in findings if check is Check.FIREWALL and remedy)
        opening[name] = " && ".join(remedies)
    known = {each.name: each.candidate for each in checked.hosts}
    results: list[CheckResult] = []
    for host, presented in zip(checked.hosts, keys, strict=True):
        access = zip((Check.RESOLVES, Check.SSH, Check.ACCOUNT), access_findings(host, login, presented), strict=True)
        reach = zip((Check.INWARD, Check.OUTWARD), _port_findings(host, ports, known, opening), strict=True)
        results += [CheckResult(host.name, check, *found) for check, found in (*access, *own[host.name], *reach)]
    return Report(tuple(results))


def unreached_from(
    member: CheckedHost, hosts: Sequence[CheckedHost], shell: Callable[[Candidate], Shell]
) -> dict[str, str]:
    """Return a warning for each of the new `hosts` to whose port `member` cannot connect, by the host's name.

    This fails no check, because a host behind NAT can be a member with outgoing connections alone.
    """
    participants = [
        PortHost(
            each.name,
            shell(each.candidate),
            interpreter,
            each.candidate.port,
            {member.name: each.candidate.target},
            "its node has the port" if each is member else "",
        )
        for each in (member, *hosts)
        if (interpreter := _interpreter(each.facts))
    ]
    reached = _excusing_leftover_tables(connect_all(participants), hosts).reached
    return {
        each.name: f"warning: the member {member.name} cannot connect to its TCP port {each.candidate.port}: "
        f'{_UNREACHED[reach]}; see "Ports and firewall" in docs/cluster/install.md'
        for each in hosts
        if (reach := reached.get((member.name, each.name), Reach.UNTRIED)) in _UNREACHED
    }


def _passed(text: str) -> Finding:
    return Outcome.PASSED, text, ""


def _failed(text: str, remedy: str) -> Finding:
    return Outcome.FAILED, text, remedy


def _unknown(text: str = "not checked: cannot log in") -> Finding:
    return Outcome.UNKNOWN, text, ""


def _presented_keys(host: CheckedHost, login: Login) -> str:
    """Return the host's key fingerprints, for the operator to verify.

    Returns "" unless the login failed because the host's key is unknown or has changed.
    """
    failure = host.failure.failure if isinstance(host.failure, SshFailed) else None
    if failure not in (Failure.KEY_UNKNOWN, Failure.KEY_CHANGED):
        return ""
    found = ssh_to(host.candidate, login).presented_keys()
    return ", ".join(f"{each.kind} {each.fingerprint}" for each in found)


def access_findings(host: CheckedHost, login: Login, keys: str = "") -> tuple[Finding, Finding, Finding]:
    """Return the findings for name resolution, SSH and the account. `keys` are the host's key fingerprints."""
    candidate = host.candidate
    failure = host.failure
    kind = failure.failure if isinstance(failure, SshFailed) else None
    if not candidate.addresses or kind is Failure.UNRESOLVED:
        text = failure.message if failure is not None else f"no address is known for {host.name}"
        remedy = f"echo 'ADDRESS {host.name}' >> /etc/hosts, here; or enter it in DNS"
        if candidate.provenance:  # The word may be a typo, or a title in a file.
            remedy += f"; if it is not a host, correct its source ({candidate.provenance[0]})"
        return _failed(text, remedy), _unknown(), _unknown()
    resolves = _passed(", ".join(candidate.addresses))
    if failure is not None and kind is not Failure.ACCOUNT:
        text = failure.message + (f"; it presents {keys}" if keys else "")
        return resolves, _failed(text, failure.remedy or f"ssh -v {host.name} true"), _unknown()
    user = candidate.user or login.user
    if failure is not None:
        account = _failed(f"{user or 'this user'} cannot log in: {failure.message}", failure.remedy)
    else:
        account = _passed(host.facts.user if host.facts is not None and host.facts.user else user)
    return resolves, _passed("its key is known"), account


def host_findings(host: CheckedHost, directory: str, checked: Checked) -> Iterator[tuple[Check, Finding]]:
    """Yield the findings of the checks that need only the host's own facts."""
    facts = host.facts
    if facts is None:
        first = list(Check).index(Check.PRIVILEGE)
        last = list(Check).index(Check.FIREWALL)
        yield from ((check, _unknown()) for check in list(Check)[first : last + 1])
        return
    yield Check.PRIVILEGE, _privilege(facts)
    yield Check.REALM, _realm(host, facts, checked)
    yield Check.INSTALLED, _installed(facts, directory, checked.product)
    yield Check.TOOLS, _tools(facts)
    yield Check.DISK, _disk(facts, directory)
    yield Check.CLOCK, _clock(facts, host.clock_off)
    yield from ((Check.FIREWALL, found) for found in _firewall(facts, host.candidate.port))


def _privilege(facts: HostFacts) -> Finding:
    if facts.root:
        return _passed("sudo without a password" if facts.sudo else "root")
    text = f"{facts.user} is not root, and " + ("sudo asks for a password" if facts.sudo else "there is no sudo")
    install = "" if facts.sudo else _install(facts, "sudo") + " && "
    rule = f"{facts.user} ALL=(ALL:ALL) NOPASSWD: ALL"
    remedy = f"{install}echo '{rule}' | install -m 440 /dev/stdin /etc/sudoers.d/raftcluster"
    return _failed(text, remedy + (OR_ASK_PASS if facts.sudo else ""))


def _realm(host: CheckedHost, facts: HostFacts, checked: Checked) -> Finding:
    if host.realm is None:
        return _failed(f"unknown: {facts.unread}", "give --realm NAME, or log in as root")
    if checked.mixed is not None and host.name in checked.mixed.subject.split(", "):
        return _failed(f"{host.realm}; {checked.mixed.message}", "realm join REALM, or realm leave")
    return _passed(host.realm)


def _installed(facts: HostFacts, directory: str, product: str) -> Finding:
    if facts.node is not None and facts.is_standalone:
        if mismatch := product_mismatch(facts.node, product):
            return _failed(mismatch, "leave the host out, or name its product in the call of examine: product=")
        return _passed("a standalone node, which can join with its data")
    if facts.node is not None:
        text = f"a node of the cluster {facts.node.get('cluster', '?')} ({facts.node.get('cluster_id', '?')})"
        program = shlex.join(["raftcluster", "-C", str(directory)])
        remedy = (
            f"none if it should stay in that cluster: check a member with {program} status; "
            f"or {program} destroy --keep-software, if that cluster is no longer needed"
        )
        return _failed(text, remedy)
    if facts.directory == "yes":
        return _failed(f"{directory} is partly initialized, but contains no node", f"mv {directory} {directory}.old")
    if facts.directory == "unknown":
        return _unknown(f"{directory} exists, and only root may read it")
    return _passed(f"raftcluster {facts.version}, no node" if facts.version else "none")


def _tools(facts: HostFacts) -> Finding:
    if not facts.lacks:
        return _passed("complete")
    accounts = "passwd" if "apt-get" in facts.commands else "shadow-utils" if "dnf" in facts.commands else "shadow"
    known = {"useradd": accounts, "tar": "tar", "gzip": "gzip", "find": "findutils", "sha256sum": "coreutils"}
    packages = " ".join(sorted({known.get(each, "util-linux") for each in facts.lacks}))
    return _failed(f"missing, or only BusyBox's: {', '.join(facts.lacks)}", _install(facts, packages))


def _is_protected(path: str) -> bool:
    return any(map(Path(path).is_relative_to, PROTECTED))


def _disk(facts: HostFacts, directory: str) -> Finding:
    if facts.missing_target:
        remedy = f"mkdir -p -m 700 {shlex.quote(facts.missing_target)} # after mounting its disk, if it has one"
        return _failed(f"{directory} is a link to {facts.missing_target}, which is not a directory", remedy)
    # An existing node has found a way to run, and a path that is itself protected is not meant for the stock unit.
    is_for_stock_unit = facts.systemd and facts.node is None and not _is_protected(directory)
    if is_for_stock_unit and Path(directory).is_absolute() and _is_protected(facts.place):
        remedy = f"replace the link with a folder, and mount {facts.place} there: mount --bind, and in /etc/fstab"
        return _failed(f"{directory} is a link to {facts.place}, where the service may not write", remedy)
    if facts.free_bytes is None:
        return _unknown(f"df reports nothing for {facts.place}")
    if facts.read_only:
        return _failed(f"{facts.place} is mounted read-only", f"mount -o remount,rw {facts.place}")
    if storage := unfit_storage(facts.filesystem, options=()):
        return _failed(f"{facts.place} is on {storage}", "raftcluster -C DIRECTORY")
    text = f"{facts.free_bytes / limits.GIB:.1f} GiB free at {facts.place}"
    if facts.free_bytes < FREE_BYTES:
        remedy = f"du -xh --max-depth=2 {facts.place} | sort -h, and remove what is not needed"
        return _failed(f"{text}, {FREE_BYTES / limits.GIB:.0f} GiB are needed", remedy)
    # `podman run --rm` makes every container's root volatile, and sites test their deployments in such containers.
    if storage := unfit_storage(facts.filesystem, facts.mount_options):
        text += f", but on {storage}"
    return _passed(text)


def _clock(facts: HostFacts, off: float | None) -> Finding:
    if off is None:
        return _unknown("date printed nothing")
    if abs(off) <= limits.CLOCK_ALARM_SECONDS:
        return _passed("agrees" if off == 0 else f"{off:+.1f} s")
    if "chronyc" in facts.commands:
        remedy = "chronyc makestep"
    elif facts.systemd and "timedatectl" in facts.commands:
        remedy = "timedatectl set-ntp true"
    else:
        remedy = f"{_install(facts, 'chrony')} && chronyc makestep"
    return _failed(f"{off:+.1f} s off the median of all", remedy)


def _firewall(facts: HostFacts, port: int) -> list[Finding]:
    """Return a finding for each firewall chain that blocks or may block the port.

    If there is no such chain, or the rules cannot be examined, return a single finding that says so.
    """
    if "nft" not in facts.commands:
        return [
            _failed("nft is not installed; it is needed to close the port to other hosts", _install(facts, "nftables"))
        ]
    if facts.ruleset is None:
        return [_unknown("only root may list the rules")]
    found = _blocking_chains(facts, port)
    if found is None:
        return [_unknown("its rules are listed in an unknown format")]
    found = [each for each in found if not is_node_table(each.table)]  # The node keeps or removes it.
    blocked = [
        (
            Outcome.FAILED if each.is_certain else Outcome.UNKNOWN,
            f"table {each.family} {each.table}, chain {each.chain}: {each.why}",
            each.remedy,
        )
        for each in found
    ]
    return blocked or [_passed(f"no rule blocks TCP port {port}")]


def _blocking_chains(facts: HostFacts, port: int) -> list[Obstacle] | None:
    """Return the firewall chains that block or may block the port, or None if the rules have an unknown format."""
    try:
        return obstacles(facts.ruleset or [], port)
    except LookupError, TypeError, ValueError, AttributeError, StopIteration:  # the listing is remote input
        return None


def _excusing_leftover_tables(ports: PortResults, hosts: Sequence[CheckedHost]) -> PortResults:
    """Return `ports` with the connections that a former node's table has dropped counted as untried.

    A saved ruleset restores such a table at every boot. It does no harm, because the new node removes it.
    """
    closed = {
        host.name: f"a former node's table {chain.table} closes the port, and the new node will remove it"
        for host in hosts
        if host.facts is not None and host.node is None
        for chain in _blocking_chains(host.facts, host.candidate.port) or []
        if is_node_table(chain.table)
    }
    reached = {
        (caller, target): Reach.UNTRIED if target in closed and reach is Reach.SILENT else reach
        for (caller, target), reach in ports.reached.items()
    }
    return replace(ports, reached=reached, closed=ports.closed | closed)


def _excusing_taken_ports(ports: PortResults, hosts: Sequence[CheckedHost], here: HostFacts | None) -> PortResults:
    """Return `ports` with the connections to a port that anything but a cluster's member holds counted as untried.

    A standalone node or another program may listen only on loopback, or have firewall rules of its own, so a failed
    connection says nothing about the network. The host's own check reports another program.
    """
    facts = ({here.host: here} if here is not None else {}) | {host.name: host.facts for host in hosts}
    closed = {name: "its port is in use" for name in ports.taken if not _is_member(facts.get(name))}
    reached = {
        (caller, target): Reach.UNTRIED if target in closed and reach in (Reach.REFUSED, Reach.SILENT) else reach
        for (caller, target), reach in ports.reached.items()
    }
    return replace(ports, reached=reached, closed=ports.closed | closed)


def _is_member(facts: HostFacts | None) -> bool:
    """Return whether the host has a node that shares its cluster with others."""
    return facts is not None and facts.node is not None and not facts.is_standalone


def _node_port(facts: HostFacts | None) -> int | None:
    """Return the port on which the host's node listens, or None if it has no node."""
    listen = facts.node.get("listen") if facts is not None and facts.node is not None else None
    return listen[1] if isinstance(listen, list) and len(listen) == 2 else None


def _install(facts: HostFacts, packages: str) -> str:
    """Return the command that installs packages on the host."""
    found = (f"{name} {words} {packages}" for name, words in _INSTALL.items() if name in facts.commands)
    return next(found, f"install {packages}")


def _port_hosts(
    hosts: Sequence[CheckedHost], shell: Callable[[Candidate], Shell], here: HostFacts | None, port: int
) -> list[PortHost]:
    """Return the participants in the port tests: the hosts that can run them, plus the local host if it has a node.

    The list is empty if none of `hosts` can.
    """
    able = [(each.name, each.candidate, interpreter) for each in hosts if (interpreter := _interpreter(each.facts))]
    own = here.host if here is not None else platform.node()
    names = [name for name, _, _ in able]
    found = [
        PortHost(name, shell(candidate), interpreter, candidate.port, dict.fromkeys([*names, own], candidate.target))
        for name, candidate, interpreter in able
    ]
    is_among_them = here is not None and any(each.facts and each.facts.identity == here.identity for each in hosts)
    node = here.node if here is not None else None
    if able and node is not None and own not in names and not is_among_them:
        # A standalone node moves to the cluster port when it forms a cluster.
        own_port = (_node_port(here) or port) if _is_member(here) else port
        found.append(
            PortHost(
                own,
                LocalShell(),
                sys.executable,
                own_port,
                {name: sockets.source(candidate.addresses[0]) for name, candidate, _ in able},
                "this cluster's firewall lets it in once it is invited" if node.get("firewall") else "",
            )
        )
    return found


def _interpreter(facts: HostFacts | None) -> str:
    """Return the command that can run the port tests on a host, or "" if it has none."""
    return next((each for each in (PERL, "python3") if facts is not None and each in facts.commands), "")


def _port_findings(
    host: CheckedHost, ports: PortResults, known: Mapping[str, Candidate], opening: Mapping[str, str]
) -> tuple[Finding, Finding]:
    """Return the findings for the host's inbound and outbound connections.

    `opening` maps each host's name to the remedies from its firewall check, or to "" if there are none.
    """
    name = host.name
    port = host.candidate.port
    inward = {caller: reach for (caller, other), reach in ports.reached.items() if other == name}
    outward = {other: reach for (caller, other), reach in ports.reached.items() if caller == name}
    if not inward and not outward and not _interpreter(host.facts):
        untried = _unknown() if host.facts is None else _unknown("not tried: it needs perl or python3")
        return untried, untried
    if error := ports.errors.get(name):
        first = _failed(error, f"ss -ltnp 'sport = :{port}'")
    elif name in ports.taken and _node_port(host.facts) != port:
        remedy = f"ss -ltnp 'sport = :{port}' shows it; stop it, or use another port: {name}:PORT"
        # This may be a node with another data directory, such as one that is embedded in a product.
        first = _failed(f"a program is already listening on TCP port {port}", remedy)
    else:
        closed = dict.fromkeys(inward, ports.closed[name]) if name in ports.closed else {}
        first = _reached(inward, closed, _inward_remedy(host.candidate, inward, opening[name]))
    return first, _reached(outward, ports.closed, _outward_remedy(port, outward, known, opening))


def _reached(found: Mapping[str, Reach], closed: Mapping[str, str], remedy: str) -> Finding:
    unreached = [f"{other}: {_UNREACHED[reach]}" for other, reach in found.items() if reach in _UNREACHED]
    if unreached:
        return _failed("; ".join(unreached), remedy)
    reached = ", ".join(other for other, reach in found.items() if reach is Reach.OPEN)
    texts = [reached] if reached else []
    for other, reach in found.items():
        if reach is Reach.UNTRIED:
            texts.append(f"not tried with {other}: {closed.get(other, 'it cannot take part')}")
    text = "; ".join(texts) or "there is no other host"
    return _passed(text) if reached else _unknown(text)


def _add_to_hosts(candidate: Candidate) -> str:
    """Return the command that lets another host resolve the candidate, whose own view may be Debian's 127.0.1.1."""
    address = next((each for each in candidate.addresses if not ip_address(each).is_loopback), "ITS-ADDRESS")
    return f"echo '{address} {candidate.target}' >> /etc/hosts"


def _inward_remedy(candidate: Candidate, found: Mapping[str, Reach], opening: str) -> str:
    port = candidate.port
    unresolved = [caller for caller, reach in found.items() if reach is Reach.UNRESOLVED]
    if unresolved:
        return f"{_add_to_hosts(candidate)}, at {', '.join(unresolved)}"
    if Reach.ANOTHER in found.values():
        return (
            f"ss -ltnp 'sport = :{port}' shows the program on the port; ip -br address shows "
            "whether another host has the address"
        )
    return opening or f"allow TCP port {port} where a router or iptables-legacy -S drops it: nft shows no such rule"


def _outward_remedy(
    port: int, found: Mapping[str, Reach], known: Mapping[str, Candidate], opening: Mapping[str, str]
) -> str:
    unresolved = [known[other] for other, reach in found.items() if reach is Reach.UNRESOLVED and other in known]
    if unresolved:
        return " && ".join(map(_add_to_hosts, unresolved))
    blocked = [other for other, reach in found.items() if reach in _UNREACHED]
    commands = [f"at {other}: {opening[other]}" for other in blocked if opening.get(other)]
    return (
        "; ".join(commands) or f"nft list ruleset, here outward and at {', '.join(blocked)} inward, for TCP port {port}"
    )
