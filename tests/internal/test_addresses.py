"""All address parsers agree, and their errors show the correct format."""

import re
from collections.abc import Callable
from ipaddress import IPv6Address
from typing import Any

import click
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from raftcluster import PostfixUse, Rejected
from raftcluster.cli.common import Address
from raftcluster.hosts.discovery import dns_records, named_hosts
from raftcluster.hosts.discovery.named_hosts import BadHost
from raftcluster.internal.arguments import host_of, split_address, to_address
from raftcluster.lifecycle.forming import roster
from raftcluster.mail.greylist.dns.nameservers import Nameservers, client_address
from raftcluster.mail.maillog.settings import parse_receiver
from raftcluster.mail.policy.server import parse_listen
from raftcluster.mail.postfix.use import to_endpoint
from raftcluster.transport import sockets

Reader = Callable[[str], Any]
REFUSALS = (Rejected, BadHost, click.BadParameter)


def name_server(text: str) -> tuple[str, int]:
    servers = Nameservers.of(text)
    assert servers is not None
    return servers.addresses[0]


def name_server_of_discover(text: str) -> tuple[str, int]:
    server = dns_records._nameserver(text)
    return server.address, server.port


def host_of_setup(text: str) -> tuple[str, int]:
    seen = named_hosts.host(f"admin@{text}")
    return seen.name or seen.addresses[0], seen.port or 9777


NEED_A_PORT: dict[str, Reader] = {
    "library": lambda text: to_address(text, "listen"),
    "command": lambda text: Address().convert(text, None, None),
    "policy": lambda text: parse_listen(f"inet:{text}"),
    "postfix": lambda text: to_endpoint(PostfixUse(release=text).release),
}
HAVE_A_DEFAULT: dict[str, Reader] = {
    "roster": lambda text: roster._hosts(f"mx1={text}", "peers", {})["mx1"],
    "setup": host_of_setup,
    "name server": name_server,
    "name server of discover": name_server_of_discover,
}
READERS: dict[str, Reader] = {
    **NEED_A_PORT,
    **HAVE_A_DEFAULT,
    "syslog": lambda text: parse_receiver(f"udp://{text}")[1],
}

# A roster refuses a wildcard, and turns a mapped address into one of IPv4.
hosts = st.ip_addresses().filter(lambda each: not each.is_unspecified and not getattr(each, "ipv4_mapped", None))
# `setup` refuses the port of SSH, which an operator may mistake for the one to give.
ports = st.integers(1, 65_535).filter(lambda each: each != 22)


@pytest.mark.slow
@given(hosts.map(str), ports)
def test_address_round_trips_through_every_parser(host: str, port: int) -> None:
    text = sockets.text((host, port))
    assert {name: read(text) for name, read in READERS.items()} == dict.fromkeys(READERS, (host, port))
    assert host_of(text) == host


@pytest.mark.slow
@given(hosts.map(str))
def test_ip_address_without_a_port_is_parsed_as_the_host(host: str) -> None:
    for read in HAVE_A_DEFAULT.values():
        assert read(host)[0] == host
        assert read(f"[{host}]")[0] == host


@pytest.mark.slow
@given(st.ip_addresses(v=6).map(str), ports)
def test_legacy_ipv6_address_without_brackets_is_still_parsed(host: str, port: int) -> None:
    text = f"{host}:{port}"
    for name in ("command", "policy", "postfix"):
        assert NEED_A_PORT[name](text) == (host, port)
    assert host_of(text) == host
    with pytest.raises(Rejected, match=re.escape(f"write [{host}]:{port}")):
        to_address(text, "listen")


def test_cli_warns_about_an_ambiguous_ipv6_address(capsys: pytest.CaptureFixture[str]) -> None:
    Address().convert("[::1]:9777", None, None)
    assert capsys.readouterr().err == ""
    Address().convert("::1:9777", None, None)
    assert "is read as [::1]:9777; write [::1]:9777 or [::1:9777]:PORT" in capsys.readouterr().err


@pytest.mark.parametrize("reader", NEED_A_PORT)
@pytest.mark.parametrize(
    ("text", "spelling"),
    [
        ("2001:db8::1", "[2001:db8::1]:PORT"),
        ("::1", "[::1]:PORT"),
        ("[::1]", "[::1]:PORT"),
        ("mx1.example.org", "mx1.example.org:PORT"),
        ("9777", "HOST:9777"),
        ("mx1:9777:9777", "HOST:PORT"),
        ("mx 1:9777", "HOST:PORT"),
        ("mx1:65536", "up to 65535"),
    ],
)
def test_invalid_address_error_shows_the_correct_format(reader: str, text: str, spelling: str) -> None:
    with pytest.raises(REFUSALS, match=re.escape(spelling)):
        NEED_A_PORT[reader](text)


@pytest.mark.parametrize(
    ("read", "text", "spelling"),
    [
        (READERS["command"], "https://127.0.0.1:9778/", "127.0.0.1:9778"),
        (READERS["command"], "inet:127.0.0.1:9779", "127.0.0.1:9779"),
        (parse_listen, "127.0.0.1:9781", "inet:127.0.0.1:9781"),
        (parse_listen, "/run/policy", "unix:/PATH"),
        (READERS["roster"], "2001:db8::1:10023", "[2001:db8::1]:10023"),
        (READERS["setup"], "2001:db8::1:10023", "[2001:db8::1]:10023"),
        (READERS["name server"], "::1:10053", "[::1]:10053"),
        (READERS["syslog"], "2001:db8::1:514", "udp://[2001:db8::1]:514 or udp://[2001:db8::1:514]:PORT"),
    ],
)
def test_error_suggests_a_correction_for_a_misformatted_address(read: Reader, text: str, spelling: str) -> None:
    with pytest.raises(REFUSALS, match=re.escape(f"write {spelling}")):
        read(text)


def test_host_list_may_be_enclosed_in_brackets() -> None:
    assert roster._hosts("[mx1, mx2]", "peers", {}) == {"mx1": ("mx1", 9777), "mx2": ("mx2", 9777)}
    assert Nameservers.of("[192.0.2.1, ::1]") == Nameservers((("192.0.2.1", 53), ("::1", 53)))


@pytest.mark.slow
@settings(max_examples=300)
@given(st.lists(st.sampled_from(["[", "]", ":", "::", "1", "9777", "mx1", "%eth0", " ", "\n", "²"])).map("".join))
def test_valid_address_can_be_formatted_and_parsed_back(text: str) -> None:
    found = split_address(text)
    if found is None:
        with pytest.raises(Rejected, match=r"^listen="):
            to_address(text, "listen", 9777)
        return
    assert to_address(sockets.text((found.host, 1)), "listen") == (found.host, 1)
    if ":" in found.host:
        IPv6Address(found.host)


@given(st.ip_addresses(), st.sampled_from(["compressed", "exploded"]), st.booleans(), st.booleans())
def test_client_address_drops_the_zone_and_the_ipv6_mapping(address, form: str, is_upper: bool, has_zone: bool) -> None:
    texts = [getattr(address, form), *([f"::ffff:{address}"] if address.version == 4 else [])]
    for text in texts:
        spelled = (text.upper() if is_upper else text) + ("%eth0" if has_zone and ":" in text else "")
        assert client_address(spelled) == (getattr(address, "ipv4_mapped", None) or address)
