"""`Roster`: the cluster's name, its hosts and their shared secret, parsed leniently from user input."""

import codecs
import grp
import hmac
import os
import platform
import re
import shlex
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, Self

from raftcluster.codec import Value, pack
from raftcluster.errors import Refusal, Rejected
from raftcluster.hosts.addresses import canonical, is_address, is_host
from raftcluster.hosts.discovery.candidate import PORT
from raftcluster.hosts.firewall.reconciler import addresses_of
from raftcluster.internal import limits
from raftcluster.internal.arguments import invalid, plain_name, read_limited, to_address, to_names
from raftcluster.internal.limits import KIB
from raftcluster.lifecycle.bootstrap import is_loopback
from raftcluster.lifecycle.own_name import named_like_this_host
from raftcluster.membership.changes.address_change import is_wildcard, listening_for
from raftcluster.membership.state.tables import check_address, check_name
from raftcluster.storage.directory import open_file, refusals
from raftcluster.transport import sockets
from raftcluster.transport.handshake import ROSTER
from raftcluster.transport.ports import Address

SECRET_FILE_BYTES: Final = 4 * KIB
"""Maximum size of the file that contains the hosts' shared secret."""


SECRET_BYTES: Final = 32
_MIN_DISTINCT_BYTES: Final = 8
_PLACEHOLDER: Final = re.compile(rb"\{\{.*\}\}|<%.*%>|\A\$\{.*\}\Z|\A\$\(.*\)\Z")
"""Matches an unexpanded Jinja, Helm, ERB or shell variable."""
_ASCII_OR_NBSP: Final = re.compile(rb"[\0-\x7f\xa0]*")
_NEW_SECRET: Final = "generate one with `openssl rand -hex 32`, and copy it to every host"
_PEERS: Final = "list the hosts as HOST, HOST:PORT or NAME=HOST:PORT, separated by commas"


@dataclass(frozen=True, slots=True)
class Roster:
    """The cluster's name, hosts and shared secret. Create one with `read`.

    A `Service` uses the roster to form its cluster, and a `Node` uses it to admit the listed hosts.
    """

    name: str
    hosts: dict[str, Address]
    """The address of each host, by node name. The first host founds the cluster, and observers come last."""
    secret: bytes = field(repr=False)
    node: str | None = None
    listen: Address | None = None
    firewall: bool = True
    mail: bool = True
    """False to found a cluster without mail. A host that joins an existing cluster adopts that cluster's choice."""
    observers: frozenset[str] = frozenset()
    """The names of the `hosts` that join as observers."""
    _public_file: str = field(default="", repr=False, compare=False)
    """The secret's file, if every user of this host has access to it."""

    @classmethod
    def read(
        cls,
        name: str,
        peers: str | Sequence[str],
        secret_file: str | os.PathLike[str],
        *,
        node: str | None = None,
        listen: Address | str | None = None,
        firewall: bool = True,
        mail: bool = True,
        observers: str | Sequence[str] = (),
    ) -> Self:
        """Validate the settings, read the secret, and return the roster.

        Args:
            name: The name of the cluster.
            peers: The voting hosts, each as HOST, HOST:PORT or NAME=HOST:PORT, in a list or a comma-separated string.
            secret_file: The file with the secret that all hosts share.
            node: The name of this host in `peers`. Needed only if neither its host name nor its addresses identify it.
            listen: As for `init`.
            firewall: As for `init`.
            mail: False to found a cluster without mail. Empty hosts found a cluster only if they all agree on this.
            observers: The hosts that join as observers, in the same format as `peers`. Founding does not wait for them.

        Raises:
            Rejected: A setting is malformed.
            Refusal: The secret file cannot be read, or the secret is too weak.
        """
        name = name.strip().strip("\"'")
        if not name or not name.isprintable() or len(name.encode()) > limits.NAME_BYTES:
            raise invalid("name", name, "give the cluster a short name, such as mail")
        address = None if listen is None else to_address(listen, "listen")
        voters = _hosts(peers, "peers", {})
        if not 1 <= len(voters) <= limits.VOTERS:
            remedy = "list the additional hosts as observers" if voters else _PEERS
            raise Rejected(f"{len(voters)} peers are listed, not 1 to {limits.VOTERS}", subject="peers", remedy=remedy)
        hosts = _hosts(observers, "observers", voters)
        observing = frozenset(hosts.keys() - voters.keys())
        if len(observing) > limits.OBSERVERS:
            remedy = f"list at most {limits.OBSERVERS}"
            raise Rejected(f"{len(observing)} observers are listed", subject="observers", remedy=remedy)
        file = os.fspath(secret_file)
        secret = _secret(file)
        public_file = file if _is_public(Path(file)) else ""
        return cls(name, hosts, secret, node and plain_name(node), address, firewall, mail, observing, public_file)

    @property
    def voters(self) -> list[str]:
        """The names of the voting hosts, in list order."""
        return [name for name in self.hosts if name not in self.observers]

    @property
    def listing(self) -> str:
        """The host list in canonical form, for comparison and display."""
        entries = {
            name: f"{name}=" * (name != host) + sockets.text((host, port)).removesuffix(f":{PORT}")
            for name, (host, port) in self.hosts.items()
        }
        voters = ",".join(entries[name] for name in self.voters)
        observers = ",".join(entries[name] for name in sorted(self.observers))
        return f"{voters} with the observers {observers}" if observers else voters

    def digest(self, *parts: Value) -> bytes:
        """Return the HMAC of the protocol's name and `parts`, keyed with the secret."""
        return hmac.digest(self.secret, pack(["raftcluster-forming-v1", *parts]), "sha256")

    def check_new_secret(self) -> None:
        """Raise `Refusal` if the secret is too easy to guess for a new cluster.

        An existing cluster with such a secret keeps running, and raises the alarm `exposed`.
        """
        if error := _weak_secret_error(self.secret):
            raise error

    @property
    def hello(self) -> dict[str, Value]:
        """A handshake field with a keyed digest of the roster, which lets members detect differing rosters."""
        return {ROSTER: self.digest("hello", self.name, self.listing)}

    def addresses(self, name: str) -> list[str]:
        """Return the IP addresses of the listed host `name`. May block on a DNS lookup."""
        return addresses_of(self.hosts[name][0], sockets.addresses)

    def own_entry(self) -> tuple[str, Address]:
        """Return this host's name in the list, and the address on which it listens.

        Raises:
            Refusal: No entry in the list matches this host, or several do.
        """
        here = plain_name(platform.node())
        if self.node:
            found = [name for name in self.hosts if name == self.node]
        else:
            by_address = [name for name in self.hosts if self._is_local(name)]
            by_name = named_like_this_host(self.hosts)
            found = [name for name in by_address if name in by_name] or by_address or by_name
        if len(found) != 1:
            variables = "RAFTCLUSTER_PEERS or RAFTCLUSTER_OBSERVERS" if self.observers else "RAFTCLUSTER_PEERS"
            problem = f"matches {' and '.join(found)} in" if found else "is not on"
            raise Refusal(
                f"this host, {self.node or here}, {problem} the list of peers {self.listing}",
                subject="peers",
                remedy=f"list it in {variables} on every host, or select its entry with --node",
            )
        host, port = self.hosts[found[0]]
        wildcard, _ = listening_for(("0.0.0.0", port), host)
        return found[0], self.listen or (
            host if is_loopback(host) else self._secondary_address(found[0]) or wildcard,
            port,
        )

    def _secondary_address(self, own: str) -> str:
        """Return this host's listed address if outgoing connections would use a different one. Otherwise return "".

        The other hosts admit only the listed address. A node connects from the address on which it listens, so it must
        then listen on the listed one. `own` is this host's name in the list.
        """
        listed = self.addresses(own)
        local = [each for each in listed if sockets.is_local(each) and not is_loopback(each)]
        others = [each for name in self.hosts if local and name != own for each in self.addresses(name)]
        sources = {sockets.source(each) for each in others if not is_loopback(each)} - {""}
        if not sources or not sources.isdisjoint(listed):
            return ""
        return self.hosts[own][0] if len(listed) == 1 else local[0]  # A name survives a later address change.

    def _is_local(self, name: str) -> bool:
        if self.listen is None or is_wildcard(self.listen[0]):
            return any(map(sockets.is_local, self.addresses(name)))
        own = addresses_of(self.listen[0], sockets.addresses)
        return self.listen[1] == self.hosts[name][1] and not {*own}.isdisjoint(self.addresses(name))


def _hosts(given: str | Sequence[str], setting: str, earlier: dict[str, Address]) -> dict[str, Address]:
    """Parse the hosts `given` for the setting `peers` or `observers`.

    Returns the address of each host by name: first the `earlier` hosts, then the parsed ones.
    """
    # Docker's env files keep quotes, and a template may render a list in Python or JSON syntax.
    text = re.sub(r"""^\s*\[\s*(["'].*["'])\s*]\s*$""", r"\1", ",".join(to_names(given)), flags=re.DOTALL)
    hosts = dict(earlier)
    for entry in re.findall(r"""[^\s,;"']+""", text):
        name, _, place = entry.rpartition("=")
        try:
            host, port = to_address(place, setting, PORT)
        except Rejected as error:
            raise invalid(setting, entry, f"{_PEERS}; for this host, {error.remedy}") from None
        try:
            host = plain_name(host)
            host = canonical(host) if is_address(host) else host
            name = plain_name(name) or host
            check_name(name)
            check_address(host, port)
        except Rejected:
            raise invalid(setting, entry, f"{_PEERS}; an IPv6 address needs the NAME") from None
        if not is_host(host) or is_wildcard(host):
            raise invalid(setting, entry, _PEERS)
        if name in earlier or (host, port) in earlier.values():
            raise Rejected(f"{entry} is both a peer and an observer", subject=setting, remedy="list each host once")
        if name in hosts or (host, port) in hosts.values():
            raise Rejected(f"{entry} is in the list of {setting} twice", subject=setting, remedy=_PEERS)
        hosts[name] = host, port
    return hosts


def _secret(file: str) -> bytes:
    """Read and validate the secret in `file`, and return its key."""
    try:
        with open_file(file) as opened:
            secret = _to_key(read_limited(opened, SECRET_FILE_BYTES, _NEW_SECRET, file))
    except OSError as error:
        if re.fullmatch(r"(?!/)[A-Za-z0-9+/=]{32,}", file):
            file = "(its name looks like the secret itself)"
        remedy = _permission_remedy(file) if isinstance(error, PermissionError) else _NEW_SECRET
        raise Refusal(
            f"the secret file cannot be read: {error.strerror}", subject="secret-file", remedy=f"{file}: {remedy}"
        ) from None
    if len(secret) < SECRET_BYTES or len(set(secret)) < _MIN_DISTINCT_BYTES:
        problem = f"it needs {SECRET_BYTES} random bytes or characters"
        raise Refusal(f"the secret is too weak: {problem}", subject="secret-file", remedy=f"{file}: {_NEW_SECRET}")
    return secret


def _is_public(file: Path) -> bool:
    """Return True if every user of this host can read or change `file`. A private folder above it prevents that."""
    real = file.resolve()
    with refusals(file):
        return bool(real.stat().st_mode & 0o006) and all(each.stat().st_mode & 0o001 for each in real.parents)


def secret_faults(roster: Roster) -> list[Refusal]:
    """Return an error for each way in which another user could learn the roster's secret."""
    return [each for each in (_public_secret_error(roster), _weak_secret_error(roster.secret)) if each]


def check_secret_is_private(roster: Roster) -> None:
    """Raise `Refusal` if every user of this host has access to the secret's file."""
    if error := _public_secret_error(roster):
        raise error


def _public_secret_error(roster: Roster) -> Refusal | None:
    if not (file := roster._public_file):  # noqa: SLF001
        return None
    return Refusal(
        "every user of this host has access to the secret, and so can join the cluster",
        subject="secret-file",
        remedy=f"give the file to the node's user or group, and run chmod o= {shlex.quote(file)}; "
        "mount a container's secret with the mode 0440",
    )


def _weak_secret_error(secret: bytes) -> Refusal | None:
    if not (weakness := _weakness(secret)):
        return None
    return Refusal(f"the secret is too weak: {weakness}", subject="secret-file", remedy=_NEW_SECRET)


def _to_key(content: bytes) -> bytes:
    """Return the key for the content of a secret file. Running clusters depend on every case, so none may change.

    A secret is any bytes, so it is not decoded like a text file, which could be rejected. Printable characters count
    without their encoding and whitespace, because editors and templates change those. Other content is used as is.
    """
    lines = content.replace(codecs.BOM_UTF8, b"").splitlines(keepends=True)
    narrow = b"".join(line.replace(b"\xa0", b" ") if _ASCII_OR_NBSP.fullmatch(line) else line for line in lines)
    wide = (content.decode(each, "replace") for each in ("utf-16-le", "utf-16-be", "utf-32-le", "utf-32-be"))
    for reading in (narrow.decode(errors="surrogateescape"), *wide):
        text = "".join(reading.replace("\ufeff", "").removesuffix("\x1a").split())
        if text.isprintable() and (text.isascii() or text.encode() in b"".join(content.split())):
            return text.encode()
    return content


def _permission_remedy(file: str) -> str:
    """Return advice on how to give this process a readable copy of `file`, which other programs may depend on."""
    try:
        group = grp.getgrgid(os.getegid()).gr_name
    except KeyError:  # A container's group often has no entry.
        group = str(os.getegid())
    if os.path.exists(file):
        copy = shlex.quote(f"{file}.{group}")
        command = f"test ! -e {copy} && install -g {shlex.quote(group)} -m 640 {shlex.quote(file)} {copy}"
        return f"the node runs with the group {group}, so run `{command}` as root, and name that copy instead"
    return (
        f"the node cannot enter its folder, and the service sees no home directories: copy the file to /etc, with the "
        f"group {group} and the mode 640"
    )


def _weakness(secret: bytes) -> str:
    """Return why a secret that is long enough is still easy to guess, or "" if no reason is known."""
    if _PLACEHOLDER.search(secret) and secret.isascii():
        return "it has a placeholder that a template or a shell has not replaced"
    if any(secret[period:] == secret[:-period] for period in range(1, min(SECRET_BYTES, len(secret) // 2 + 1))):
        return "it repeats a shorter string"
    return ""
