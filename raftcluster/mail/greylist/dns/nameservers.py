"""Finds a node's name servers, and decides which queries are not worth sending to the system's resolver."""

# Only the node uses it, so workers do not load it.
__lazy_modules__ = ["raftcluster.mail.greylist.dns.results"]

import os
import re
from _socket import AF_INET, AF_INET6, inet_pton
from collections.abc import Sequence
from contextlib import suppress
from functools import lru_cache
from ipaddress import ip_address
from typing import Final, NamedTuple

from raftcluster.errors import Rejected
from raftcluster.internal.arguments import invalid, spell_address, to_address, with_brackets
from raftcluster.internal.system.variables import read_variable
from raftcluster.mail.greylist.dns.results import ClientAddress

VARIABLE: Final = "RAFTCLUSTER_NAMESERVERS"
DNS_PORT: Final = 53
RESOLV_CONF: Final = "/etc/resolv.conf"

Server = tuple[str, int]

_MAPPED: Final = bytes(10) + b"\xff\xff"
_RESERVED: Final = re.compile(
    r"(^|\.)(example(\.com|\.net|\.org)?|test|invalid|localhost|localdomain|local|internal|onion|alt|home\.arpa)\.?$",
    re.IGNORECASE,
)
"""Matches reserved names, which do not exist in the public DNS or do not send mail."""


class Nameservers(NamedTuple):
    """The name servers that a node queries."""

    addresses: tuple[Server, ...]
    """The servers that the operator has chosen. If empty, those in /etc/resolv.conf are used."""

    @classmethod
    def of(cls, given: str | Sequence[str] | None) -> Nameservers | None:
        """Parse a list of addresses, or the word `system` or `none`. If nothing is given, read the environment.

        Returns None if DNS is not to be used. Raises `Rejected` for an invalid address.
        """
        subject = VARIABLE if given is None else "nameserver"
        if given is None:
            given = read_variable(VARIABLE).strip() or "system"
        words = (given if isinstance(given, str) else " ".join(map(str, given))).replace(",", " ").split()
        keyword = " ".join(words).lower()  # Addresses keep their case, because a zone is the name of an interface.
        if keyword in ("", "none"):
            return None
        return cls(() if keyword == "system" else tuple(_address(word, subject) for word in words))

    def servers(self) -> tuple[Server, ...]:
        """Return the configured addresses, or else those currently in /etc/resolv.conf.

        If that file is missing or names no server, this host's own is used, as resolv.conf(5) specifies.
        """
        if self.addresses:
            return self.addresses
        try:
            found = os.stat(RESOLV_CONF)
            servers = _servers_in(RESOLV_CONF, (found.st_ino, found.st_size, found.st_ctime_ns))
        except OSError:
            servers = ()
        return servers or (("127.0.0.1", DNS_PORT),)

    def may_ask_for(self, name: str) -> bool:
        """Return whether DNS may be queried for a name that a sender or its SPF record has supplied.

        A reserved name is looked up only if the operator has chosen the servers.
        """
        return bool(self.addresses) or not _RESERVED.search(name)

    def may_ask_about(self, client: ClientAddress) -> bool:
        """Return whether DNS may be queried about this client.

        A private or reserved address is looked up only if the operator has chosen the servers.
        """
        return bool(self.addresses) or client.is_global


def client_address(client: str) -> ClientAddress:
    """Parse a valid client's address as `packed_address` does, but drop its zone."""
    return ip_address(packed_address(client.partition("%")[0]))


def packed_address(client: str) -> bytes:
    """Return the 4 or 16 bytes of a client's address. An IPv4 address that is mapped into IPv6 becomes IPv4.

    Raises `OSError` or `ValueError` for a string that is not an IP address, and for an address with a zone.
    """
    return inet_pton(AF_INET6, client).removeprefix(_MAPPED) if ":" in client else inet_pton(AF_INET, client)


@lru_cache(maxsize=1)
def _servers_in(path: str, version: object) -> tuple[Server, ...]:
    servers = []
    with open(path, encoding="latin-1") as file:
        for address in re.findall(r"(?m)^[ \t]*nameserver[ \t]+([^\s#;]+)", file.read()):
            with suppress(ValueError):
                servers.append((str(ip_address(address)), DNS_PORT))
    return tuple(dict.fromkeys(servers))


def _address(text: str, subject: str) -> Server:
    with suppress(Rejected, ValueError):
        host, port = to_address(text, subject, DNS_PORT)
        if port:
            return str(ip_address(host)), port
    if with_brackets(text) != text:
        raise invalid(subject, text, f"write {spell_address(text)}")
    raise invalid(subject, text, "give IP addresses, as in 127.0.0.1 or [::1]:5353, or `system` or `none`")
