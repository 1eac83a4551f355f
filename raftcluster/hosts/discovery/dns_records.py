"""The `mx` and `srv` discovery providers, which find hosts in a domain's DNS records.

MX records (RFC 5321, section 5.1) name the hosts that receive a domain's mail; a single `.` means none (RFC 7505). SRV
records (RFC 2782) for `_raftcluster._tcp.DOMAIN` name nodes and their ports.
"""

from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

from raftcluster.errors import Refusal, Rejected, Unavailable
from raftcluster.hosts.discovery.candidate import Found, Sighting
from raftcluster.hosts.discovery.provider import Inquiry
from raftcluster.internal.arguments import is_address, to_address, with_brackets

if TYPE_CHECKING:
    from dns.resolver import Resolver

SERVICE: Final = "_raftcluster._tcp"
SECONDS: Final = 5.0
"""Total timeout for one lookup, across all name servers."""
DNS_PORT: Final = 53


class MailExchangers:
    """Discovery provider that finds hosts in MX records."""

    def find(self, inquiry: Inquiry) -> Found:
        """Return a sighting per MX record that names a host. Raises `Refusal` or `Unavailable` if a lookup fails."""
        return _find(
            inquiry,
            "MX",
            "",
            lambda name, it: Sighting("mx", f"MX of {name}, preference {it.preference}", _host(it.exchange)),
        )


class Services:
    """Discovery provider that finds hosts and ports in SRV records."""

    def find(self, inquiry: Inquiry) -> Found:
        """Return a sighting per SRV record that names a host. Raises `Refusal` or `Unavailable` if a lookup fails."""
        return _find(
            inquiry,
            "SRV",
            f"{SERVICE}.",
            lambda name, it: Sighting("srv", f"SRV of {name}, priority {it.priority}", _host(it.target), port=it.port),
        )


def _find(inquiry: Inquiry, kind: str, prefix: str, sighting: Callable[[str, Any], Sighting]) -> Found:
    domains = inquiry.domains or tuple(filter(None, [inquiry.site.domain]))
    if not domains:
        return Found(remarks=("this host's name has no domain: name one with --domain",))
    sightings: list[Sighting] = []
    remarks: list[str] = []
    resolver = _resolver(inquiry.nameservers)
    for name in (f"{prefix}{domain}" for domain in domains):
        records = _records(resolver, name, kind)
        found = [each for each in (sighting(name, record) for record in records) if each.name]
        if not found:
            remarks.append(f"{name} has no {kind} record" + (" that names a host" if records else ""))
        sightings += found
    return Found(tuple(sightings), tuple(remarks))


def _records(resolver: Resolver, name: str, kind: str) -> list[Any]:
    """Look up the `kind` records for `name`, sorted by preference or priority.

    Raises `Refusal` if the name is invalid, and `Unavailable` if no name server answers.
    """
    import dns.exception
    import dns.resolver

    try:
        answer = resolver.resolve(name, kind, raise_on_no_answer=False, lifetime=SECONDS, search=False)
    except dns.resolver.NXDOMAIN:
        return []
    except (dns.resolver.NoNameservers, dns.exception.Timeout) as error:
        reason = " ".join(str(error).split())[:300]
        raise Unavailable(
            f"no name server answered for {kind} of {name}: {reason}", subject=name, remedy="try --nameserver ADDRESS"
        ) from error
    except dns.exception.DNSException as error:
        raise Refusal(f"{name!r:.300} cannot be looked up: {error}", subject=name[:300]) from error
    return sorted(answer) if answer.rrset is not None else []


def _resolver(nameservers: tuple[str, ...]) -> Resolver:
    import dns.exception
    import dns.resolver

    try:
        resolver = dns.resolver.Resolver(configure=not nameservers)
        if nameservers:
            resolver.nameservers = [_nameserver(each) for each in nameservers]
    except (dns.exception.DNSException, ValueError) as error:
        raise Refusal(f"no name server: {error}", subject="nameserver", remedy="give --nameserver ADDRESS") from error
    return resolver


def _nameserver(text: str) -> Any:
    import dns.nameserver

    with suppress(Rejected):
        host, port = to_address(text if is_address(text) else with_brackets(text), "nameserver", DNS_PORT)
        if is_address(host):
            return dns.nameserver.Do53Nameserver(host, port)
    raise ValueError(f"{text!r:.80} is not ADDRESS or ADDRESS:PORT")


def _host(name: Any) -> str:
    """Return a DNS name in lowercase, without the trailing dot. The root becomes ""."""
    return str(name.to_text(omit_final_dot=True)).lower().removesuffix(".")
