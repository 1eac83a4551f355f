"""MX and SRV records from a name server in this process. The end-to-end tests use a real one."""

import socketserver
import threading
from collections.abc import Iterator

import dns.flags
import dns.message
import dns.rcode
import dns.rdatatype
import dns.rrset
import pytest

from raftcluster.errors import Refusal, Unavailable
from raftcluster.hosts.discovery.candidate import Found, Sighting
from raftcluster.hosts.discovery.dns_records import MailExchangers, Services
from raftcluster.hosts.discovery.provider import Inquiry, Provider

ZONE = {
    ("example.org.", "MX"): ["10 mx2.example.org.", "5 MX1.example.org."],
    ("none.example.", "MX"): ["0 ."],
    ("empty.example.", "A"): ["192.0.2.1"],
    ("_raftcluster._tcp.example.org.", "SRV"): ["0 5 9778 mx1.example.org.", "5 0 9777 mx3.example.org."],
}


class Answer(socketserver.BaseRequestHandler):
    """Answers one UDP query."""

    def handle(self) -> None:
        data, sock = self.request
        asked = dns.message.from_wire(data)
        (question,) = asked.question
        answer = dns.message.make_response(asked)
        answer.flags |= dns.flags.AA
        name, kind = question.name.to_text().lower(), dns.rdatatype.to_text(question.rdtype)
        if name == "broken.example.":
            answer.set_rcode(dns.rcode.SERVFAIL)
        elif not any(name == known for known, _ in ZONE):
            answer.set_rcode(dns.rcode.NXDOMAIN)
        elif (name, kind) in ZONE:
            answer.answer.append(dns.rrset.from_text(question.name, 60, "IN", kind, *ZONE[name, kind]))
        sock.sendto(answer.to_wire(), self.client_address)


@pytest.fixture(scope="module")
def server() -> Iterator[str]:
    with socketserver.ThreadingUDPServer(("127.0.0.1", 0), Answer) as listening:
        thread = threading.Thread(target=listening.serve_forever, args=(0.01,), daemon=True)
        thread.start()
        yield f"127.0.0.1:{listening.server_address[1]}"
        listening.shutdown()
        thread.join()


def ask(provider: Provider, server: str, *domains: str) -> Found:
    return provider.find(Inquiry(domains=domains, nameservers=(server,)))


def test_mx_records_are_sorted_by_preference(server: str) -> None:
    assert ask(MailExchangers(), server, "example.org") == Found(
        (
            Sighting("mx", "MX of example.org, preference 5", "mx1.example.org"),
            Sighting("mx", "MX of example.org, preference 10", "mx2.example.org"),
        )
    )


def test_srv_records_yield_hosts_with_ports(server: str) -> None:
    assert ask(Services(), server, "example.org").sightings == (
        Sighting("srv", "SRV of _raftcluster._tcp.example.org, priority 0", "mx1.example.org", port=9778),
        Sighting("srv", "SRV of _raftcluster._tcp.example.org, priority 5", "mx3.example.org", port=9777),
    )


def test_domains_without_usable_records_are_reported(server: str) -> None:
    said = ask(MailExchangers(), server, "none.example", "empty.example", "nowhere.example")
    assert said.sightings == ()
    assert said.remarks == (
        "none.example has no MX record that names a host",
        "empty.example has no MX record",
        "nowhere.example has no MX record",
    )
    assert ask(Services(), server, "none.example").remarks == ("_raftcluster._tcp.none.example has no SRV record",)


def test_name_server_failure_raises_unavailable(server: str) -> None:
    with pytest.raises(Unavailable, match=r"MX of broken\.example.*SERVFAIL") as failed:
        ask(MailExchangers(), server, "broken.example")
    assert "--nameserver" in failed.value.remedy


@pytest.mark.parametrize("domain", ["a..b", "x" * 64 + ".example", "\ud800.example"])
def test_malformed_domain_is_rejected(server: str, domain: str) -> None:
    with pytest.raises(Refusal):
        ask(MailExchangers(), server, domain)


@pytest.mark.parametrize("server", ["localhost", "127.0.0.1:x", "[::1]x", ""])
def test_malformed_name_server_address_is_rejected(server: str) -> None:
    with pytest.raises(Refusal, match="is not ADDRESS or ADDRESS:PORT"):
        ask(MailExchangers(), server, "example.org")
