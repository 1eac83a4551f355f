"""SPF, DNSBLs and the built-in exemptions, with a name server on loopback."""

import asyncio
import re
import socket
import subprocess
import sys
import time
import tomllib
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from ipaddress import ip_address
from pathlib import Path
from queue import SimpleQueue
from typing import Any

import dns.flags
import dns.message
import dns.rcode
import dns.rrset
import pytest
import spftrace.evaluator

from raftcluster.errors import Rejected, Unavailable
from raftcluster.internal import limits
from raftcluster.mail.greylist import limits as greylist_limits
from raftcluster.mail.greylist.api import Greylist
from raftcluster.mail.greylist.dns import nameservers as system
from raftcluster.mail.greylist.dns import probes as dns_probes
from raftcluster.mail.greylist.dns import resolver as dns_resolver
from raftcluster.mail.greylist.dns import service, wire
from raftcluster.mail.greylist.dns import spf as dns_spf
from raftcluster.mail.greylist.dns.checks import DnsChecks
from raftcluster.mail.greylist.dns.nameservers import VARIABLE, Nameservers
from raftcluster.mail.greylist.dns.probes import Probes
from raftcluster.mail.greylist.dns.results import DnsQuestion, SpfResult
from raftcluster.mail.greylist.dns.service import Lookups
from raftcluster.mail.greylist.exempt import built_in as exemptions
from raftcluster.mail.greylist.lists.machine import ListsMachine
from raftcluster.mail.greylist.machine.check import Mail
from raftcluster.mail.greylist.machine.machine import GreylistMachine
from raftcluster.mail.greylist.machine.settings import Settings, waits_of
from raftcluster.mail.greylist.stages.batch import MailBatch
from raftcluster.mail.greylist.stages.stage2_pack import Packer
from raftcluster.mail.greylist.stages.stage3_decide import Decider
from tests.support.builders import make_greylist, make_resolver
from tests.support.helpers import eventually
from tests.support.local_host import LocalHost, MemoryRows
from tests.support.name_server import NameServer
from tests.support.parts import backend_of, closing_part

DELAY = waits_of(Settings()).delay
MAIL: dict[str, Any] = {
    "client": "192.0.2.7",
    "client_name": "mx.one.example",
    "sender": "a@shop.example",
    "recipient": "b@example.org",
}
Ask = Callable[..., str]


@pytest.fixture
def server(monkeypatch: pytest.MonkeyPatch) -> Iterator[NameServer]:
    # Long timeouts keep a loaded machine from looking like an unresponsive name server.
    monkeypatch.setattr(greylist_limits, "DNS_WAIT_SECONDS", 60.0)
    monkeypatch.setattr(greylist_limits, "SPF_SECONDS", 60.0)
    monkeypatch.setattr(dns_resolver, "DNS_QUERY_SECONDS", 60.0)
    monkeypatch.setattr(dns_probes, "DNS_PROBE_SECONDS", 0.01)
    with NameServer() as server:
        yield server


@pytest.fixture
def host() -> LocalHost:
    return LocalHost([GreylistMachine(), ListsMachine()])


@pytest.fixture
def greylist(host: LocalHost, server: NameServer) -> Iterator[Greylist]:
    with closing_part(make_greylist(host, MemoryRows(), nameservers=Nameservers.of(server.address))) as greylist:
        yield greylist


@pytest.fixture(params=["check", "acheck", "submit"])
def ask(request: pytest.FixtureRequest, greylist: Greylist) -> Ask:
    return lambda **changes: reason(greylist, request.param, **changes)


def reason(greylist: Greylist, how: str = "check", **changes: Any) -> str:
    """Run a check, assert that `explain` predicted its verdict, and return the reason."""
    mail = MAIL | changes
    explanation = greylist.explain(**{name: mail[name] for name in MAIL})
    verdicts: SimpleQueue[Any] = SimpleQueue()
    if how == "submit":
        greylist.submit(lambda verdict, _: verdicts.put(verdict), **mail, deadline=60)
    elif how == "acheck":
        verdicts.put(asyncio.run(greylist.acheck(**mail, deadline=60)))
    else:
        verdicts.put(greylist.check(**mail, deadline=60))
    verdict = verdicts.get(timeout=60)
    assert (verdict.action, verdict.reason) == (explanation["action"], explanation["rule"])
    return str(verdict.reason)


# --- out of the box


@pytest.mark.parametrize(
    ("mail", "expected"),
    [
        ({"recipient": "Postmaster@example.org"}, "role"),
        ({"recipient": "abuse@other.example"}, "role"),
        ({"recipient": "abuser@example.org"}, "new"),
        ({"client_name": "mail-wr1-f41.Google.com"}, "provider"),
        ({"client_name": "mail.notgoogle.com"}, "new"),
        ({"client_name": "mail.google.com.spam.example"}, "new"),
        ({"sender": "a@google.com"}, "new"),
    ],
)
def test_role_addresses_and_known_mail_providers_skip_greylisting(
    greylist: Greylist, mail: dict[str, str], expected: str
) -> None:
    assert reason(greylist, **mail) == expected


def test_built_in_exemptions_can_be_disabled_globally_or_per_provider(greylist: Greylist) -> None:
    greylist.lists.add("greylist", "client-name", "amazonses.com")
    assert reason(greylist, client_name="a8-31.smtp-out.amazonses.com", sender="c@x.example") == "new"
    greylist.configure({"exempt_providers": False, "exempt_roles": False})
    assert reason(greylist, client_name="mail.google.com", recipient="abuse@example.org") == "new"


def test_exemption_list_cites_at_least_two_sources_per_provider() -> None:
    file = tomllib.loads(exemptions.TEXT)
    assert all(len(set(each["sources"]) & set(file["sources"])) >= 2 for each in file["providers"].values())


def test_mail_provider_ip_ranges_are_refreshed_from_spf_records(server: NameServer, greylist: Greylist) -> None:
    def ranges() -> set[str]:
        return {each["pattern"] for each in greylist.lists.show()["entries"]}

    with pytest.raises(Unavailable, match="no provider's SPF record"):
        greylist.renew_exemptions()
    server.spf("google.com", "include:a.example ip4:0.0.0.0/1 -ip4:10.0.0.1 ip4:10.0.0.0/24 ~all")
    server.spf("a.example", "redirect=b.example ip4:192.0.2.9/24")
    server.spf("b.example", "ip6:2001:db8::/48 include:a.example")
    server.spf("zoho.com", "ip4:198.51.100.0/24")
    assert greylist.renew_exemptions()["added"] == 3
    assert ranges() == {"192.0.2.0/24", "2001:db8::/48", "198.51.100.0/24"}
    assert reason(greylist) == "allowed"
    server.spf("b.example", "ip6:what")
    server.spf("zoho.com", "ip4:203.0.113.0/24")
    assert "b.example is invalid" in str(greylist.renew_exemptions()["problems"])
    assert ranges() == {"192.0.2.0/24", "2001:db8::/48", "203.0.113.0/24"}
    greylist.configure({"exempt_providers": False})
    assert reason(greylist) == "new"
    with pytest.raises(Rejected, match="not exempt"):
        greylist.renew_exemptions()


# --- SPF as a pool

POOL = "ip4:192.0.2.0/24 ip4:198.51.100.0/24 ip4:203.0.113.0/24 -all"
MODES = [{"replicate": True}, {"replicate": False}, {"privacy": True}, {"training": True}]


@pytest.mark.slow
@pytest.mark.parametrize("mode", MODES, ids=str)
def test_hosts_in_the_same_spf_record_are_treated_as_one_client(
    server: NameServer, host: LocalHost, greylist: Greylist, ask: Ask, mode: dict[str, bool]
) -> None:
    greylist.configure(mode)
    server.spf("shop.example", POOL)
    assert ask(instance="1") == "new"
    host.now += DELAY // 2
    assert ask(instance="2", client="198.51.100.1", client_name="unknown") == "early"
    host.now += DELAY // 2
    assert ask(instance="3", client="203.0.113.1", client_name="mx.two.example") == "waited"
    assert ask(instance="4", client="10.0.0.1", client_name="unknown") == "new"
    if mode.get("replicate", True):
        assert [(each["deferred"], each["passed"]) for each in greylist.stats()["nodes"].values()] == [(3, 1)]


def test_retry_from_another_spf_authorized_host_passes_during_quorum_loss(
    server: NameServer, host: LocalHost, greylist: Greylist, monkeypatch: pytest.MonkeyPatch
) -> None:
    def propose(*_: Any, **__: Any) -> None:
        raise Unavailable("no quorum", subject="test")

    greylist.configure({"on_unavailable": "local"})
    monkeypatch.setattr(host, "propose", propose)
    server.spf("shop.example", POOL)
    assert greylist.check(**MAIL, deadline=60).reason == "new"
    host.now += DELAY
    verdict = greylist.check(**MAIL | {"client": "198.51.100.1", "client_name": "unknown"}, deadline=60)
    assert (verdict.reason, verdict.degraded) == ("waited", True)


@pytest.mark.slow
@pytest.mark.parametrize("spf", ["pool", "exempt"])
@pytest.mark.parametrize(
    ("terms", "name", "dnsbl"),
    [
        ("+all", "unknown", ""),
        ("ip4:192.0.0.0/4", "unknown", ""),
        ("ip4:192.0.2.7 ip4:198.51.100.7 -all", "unknown", ""),
        ("ip4:192.0.2.7 ip4:198.51.100.7 -all", "customer-7.isp.example", ""),
        (POOL, "dsl-7.isp.example", ""),
        (POOL, "unknown", "bl.example"),
    ],
)
def test_suspicious_clients_are_greylisted_even_if_spf_passes(
    server: NameServer, host: LocalHost, greylist: Greylist, spf: str, terms: str, name: str, dnsbl: str
) -> None:
    greylist.configure({"spf": spf, "dnsbl": dnsbl})
    server.spf("shop.example", terms)
    for client in ("192.0.2.7", "198.51.100.7"):
        server.add(".".join(reversed(client.split("."))) + ".bl.example", "A", "127.0.0.2")
        assert reason(greylist, client=client, client_name=name) == "new"
        host.now += DELAY


def test_retry_from_another_cloud_host_in_the_same_spf_record_is_accepted(
    server: NameServer, host: LocalHost, greylist: Greylist
) -> None:
    server.spf("shop.example", "ip4:192.0.2.7 ip4:198.51.100.7 -all")
    assert reason(greylist, client_name="ec2-192-0-2-7.eu-west-1.compute.amazonaws.com") == "new"
    host.now += DELAY
    assert reason(greylist, client="198.51.100.7", client_name="static.7.100.51.198.clients.hoster.example") == "waited"


def test_late_dns_answer_is_used_for_the_retry(server: NameServer, host: LocalHost, greylist: Greylist) -> None:
    server.spf("shop.example", POOL)
    server.awake.clear()
    assert greylist.check(**MAIL, deadline=0.05).reason == "new"
    host.now += DELAY // 2
    server.awake.set()
    retry = {"client": "198.51.100.1", "client_name": "unknown"}
    eventually(lambda: greylist.explain(**MAIL | retry)["rule"] == "early")
    host.now += DELAY // 2
    assert reason(greylist, **retry) == "waited"


# --- SPF as an exemption


@pytest.mark.parametrize("mode", MODES, ids=str)
def test_triplet_is_recorded_even_if_spf_exempts_the_mail(
    server: NameServer, host: LocalHost, greylist: Greylist, mode: dict[str, bool]
) -> None:
    greylist.configure({"spf": "exempt", **mode})
    server.spf("shop.example", POOL)
    assert reason(greylist, instance="1") == "spf"
    host.now += DELAY
    assert reason(greylist, instance="2") == "known"
    assert not any(each["deferred"] for each in greylist.stats()["nodes"].values())


def test_spf_exempts_only_the_ranges_of_known_providers(server: NameServer, ask: Ask) -> None:
    server.spf("shop.example", "include:sendgrid.net ip4:198.51.100.0/24 -all")
    server.spf("sendgrid.net", "ip4:192.0.2.0/24 ~all")
    assert ask(client="198.51.100.1", sender="c@shop.example") == "new"
    assert ask() == "spf"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("terms", "expected"),
    [
        ("ip4:192.0.2.0/24 -all", "spf"),
        ("a -all", "spf"),
        ("mx -all", "spf"),
        ("redirect=inner.example", "spf"),
        ("exists:%{i}.no.example include:inner.example", "spf"),
        ("+all", "new"),
        ("include:open.example -all", "new"),
        ("ip4:0.0.0.0/1 ip4:128.0.0.0/1 -all", "new"),
        ("a/0 -all", "new"),
        ("exists:shop.example -all", "new"),
        ("a:%{i}.shop.example -all", "new"),
        ("include:%{i}.shop.example -all", "new"),
        ("include:shop.example", "new"),
        ("?all", "new"),
        ("ip4:what", "new"),
    ],
)
def test_spf_exempts_only_explicitly_listed_clients(
    server: NameServer, greylist: Greylist, terms: str, expected: str
) -> None:
    greylist.configure({"spf": "exempt"})
    server.spf("open.example", "+all")
    for name in ("shop.example", "inner.example", "192.0.2.7.shop.example"):
        server.spf(name, "ip4:192.0.2.7 -all")
        server.add(name, "A", "192.0.2.7")
    server.add("shop.example", "MX", "10 inner.example.")
    server.spf("shop.example", terms)
    assert reason(greylist) == expected


@pytest.mark.parametrize(
    "mail",
    [
        {"sender": "a@Bücher.example"},
        {"sender": "", "helo": "xn--bcher-kva.example"},
        {"sender": b"\xff@xn--bcher-kva.example.", "client": "::ffff:192.0.2.7"},
        {"sender": "a@xn--bcher-kva.example", "client": "2001:db8::1%eth0"},
    ],
)
def test_spf_check_supports_idn_domains_null_senders_and_ipv6(
    server: NameServer, greylist: Greylist, mail: dict[str, Any]
) -> None:
    greylist.configure({"spf": "exempt"})
    server.spf("xn--bcher-kva.example", "ip4:192.0.2.7 ip6:2001:db8::/48 -all")
    assert greylist.check(**MAIL | mail, deadline=60).reason == "spf"


@pytest.mark.slow
@pytest.mark.parametrize("part", ["sender", "recipient"])
@pytest.mark.parametrize(
    "local", ["a\x01b", "box+\x7f", "a\udcff", "\ud800", "\x01" * 2_000, "a" * 7_000], ids=range(6)
)
def test_unusual_addresses_are_greylisted_normally(host: LocalHost, ask: Ask, part: str, local: str) -> None:
    mail = {part: f"{local}@shop.example"}
    assert ask(**mail) == "new"
    host.now += DELAY
    assert ask(**mail) == "waited"


def test_spf_exemption_can_be_disabled_globally_or_per_sender(server: NameServer, greylist: Greylist) -> None:
    server.spf("shop.example", "ip4:192.0.2.7 -all")
    greylist.configure({"spf": "exempt"})
    greylist.lists.add("greylist", "sender", "c@shop.example")
    assert reason(greylist, sender="c@shop.example") == "new"
    greylist.configure({"skip_spf": False})
    assert reason(greylist) == "new"


@pytest.mark.parametrize("end", ["-all", "~all"])
def test_allowed_sender_domain_does_not_exempt_mail_that_fails_spf(
    server: NameServer, greylist: Greylist, ask: Ask, end: str
) -> None:
    server.spf("shop.example", f"ip4:198.51.100.0/24 {end}")
    greylist.lists.add("allow", "sender-domain", "shop.example")
    greylist.lists.add("allow", "recipient", "sales@example.org")
    assert ask(client="198.51.100.1") == "allowed"
    assert ask() == "new"
    assert "may be forged" in greylist.explain(**MAIL)["text"]
    assert ask(recipient="sales@example.org") == ask(sender="a@no-record.shop.example") == "allowed"


@pytest.mark.parametrize("effect", ["allow", "greylist"])
def test_unrelated_sender_regex_does_not_bypass_the_spf_check(
    server: NameServer, greylist: Greylist, ask: Ask, effect: str
) -> None:
    server.spf("shop.example", "ip4:198.51.100.0/24 -all")
    greylist.lists.add("allow", "sender-domain", "shop.example")
    greylist.lists.add("allow", "recipient", "sales@example.org")
    greylist.lists.add(effect, "sender", "/^[^@]+$/")
    assert ask() == "new"
    assert ask(client="198.51.100.1") == ask(recipient="sales@example.org") == "allowed"


@pytest.mark.slow
@pytest.mark.parametrize("mode", MODES[:3], ids=str)
def test_reply_to_outgoing_mail_is_deferred_if_it_fails_spf(
    server: NameServer, host: LocalHost, greylist: Greylist, ask: Ask, mode: dict[str, bool]
) -> None:
    greylist.configure(mode)
    server.spf("shop.example", "ip4:198.51.100.0/24 -all")
    greylist.correspondents.add([(MAIL["recipient"], MAIL["sender"]), (MAIL["recipient"], "a@plain.example")])
    assert ask(client="198.51.100.1", client_name="mx.shop.example") == ask(sender="a@plain.example") == "correspondent"
    assert ask(instance="1") == "new"
    assert "may be forged" in greylist.explain(**MAIL)["text"]
    greylist.lists.add("allow", "sender-domain", "shop.example")
    host.now += DELAY - 1
    assert ask(instance="2") == "early"
    host.now += 1
    assert ask(instance="3") == "waited"


@pytest.mark.slow
@pytest.mark.parametrize("mode", [*MODES[:2], {"pools": False}], ids=str)
@pytest.mark.parametrize("terms", ["ip4:192.0.2.0/24 -all", "exists:%{i}.spf.shop.example -all"])
@pytest.mark.parametrize("name", ["vaadcmhout01.cable.isp.example", "unknown"])
def test_reply_to_outgoing_mail_is_accepted_if_it_passes_spf(
    server: NameServer, greylist: Greylist, mode: dict[str, bool], terms: str, name: str
) -> None:
    greylist.configure(mode)
    server.spf("shop.example", terms)
    server.add("192.0.2.7.spf.shop.example", "A", "127.0.0.2")
    greylist.correspondents.add([(MAIL["recipient"], MAIL["sender"])])
    assert reason(greylist, client_name=name, instance="1") == "correspondent"
    assert reason(greylist, client_name=name, sender="stranger@shop.example") == "new"
    assert reason(greylist, client_name=name, client="203.0.113.1") == "new"


def test_mx_hosts_without_ipv6_addresses_do_not_cause_an_spf_error(server: NameServer, greylist: Greylist) -> None:
    server.spf("shop.example", "mx ip6:2001:db8::/48 -all")
    server.add("shop.example", "MX", *(f"10 mx{number}.shop.example." for number in range(10)))
    results = [greylist.explain(**MAIL | {"client": each})["spf"] for each in ("2001:db8::1", "2001:db9::1")]
    assert results == ["pass", "fail"]


def test_spf_exp_modifier_is_not_looked_up(server: NameServer, greylist: Greylist) -> None:
    server.spf("shop.example", "redirect=inner.example")
    server.spf("inner.example", "-all exp=why.example")
    assert greylist.explain(**MAIL)["spf"] == "fail"
    assert server.asked == ["shop.example", "inner.example"]


def test_large_realistic_spf_records_are_within_the_limits(server: NameServer, greylist: Greylist) -> None:
    server.spf("shop.example", " ".join(f"include:_netblocks{each}.provider.example" for each in range(9)) + " mx -all")
    for each in range(9):
        server.spf(
            f"_netblocks{each}.provider.example", " ".join(f"ip4:10.{each}.{n}.0/24" for n in range(50)) + " ~all"
        )
    others = (f"verification={number:060}" for number in range(200))  # too large for UDP
    server.add("big.example", "TXT", '"v=spf1 ip4:192.0.2.7 -all"', *others)
    server.add("shop.example", "MX", *(f"10 mx{number}.shop.example." for number in range(10)))
    assert [greylist.explain(**MAIL | {"sender": f"a@{each}.example"})["spf"] for each in ("shop", "big")] == [
        "fail",
        "pass",
    ]


@pytest.mark.parametrize(("kind", "count"), [("A", 300), ("TXT", 250)])
def test_oversized_dns_answers_abort_spf_evaluation(
    server: NameServer, greylist: Greylist, kind: str, count: int
) -> None:
    term, first = ("a", "10.9.9.9") if kind == "A" else ("include", '"v=spf1"')
    server.spf("shop.example", " ".join(f"{term}:{each}.shop.example" for each in "abcde"))
    for each in "abc":
        server.add(f"{each}.shop.example", kind, first, *(f"10.0.{n // 256}.{n % 256}" for n in range(count)))
    assert greylist.explain(**MAIL)["spf"] in ("temperror", "permerror")
    assert "d.shop.example" not in server.asked


def test_client_with_many_forged_ptr_names_still_fails_spf(server: NameServer, greylist: Greylist) -> None:
    server.spf("shop.example", "ptr -all")
    server.add("7.2.0.192.in-addr.arpa", "PTR", *(f"{number}.shop.example." for number in range(50)))
    assert greylist.explain(**MAIL)["spf"] == "fail"


LONG = "a." * 995 + "a"


@pytest.mark.slow
@pytest.mark.parametrize(
    "terms", ["-all", "exists:%{l}.%{h}.spf.shop.example -all", "include:%{l}.%{h}.spf.shop.example -all"]
)
@pytest.mark.parametrize("odd", [LONG, "a" * 7_000, "a" * 64, "a..b", "a\x01", "\ud800"], ids=range(6))
def test_malformed_sender_or_helo_does_not_bypass_spf(
    server: NameServer, greylist: Greylist, terms: str, odd: str
) -> None:
    server.spf("shop.example", terms)
    greylist.lists.add("allow", "sender-domain", "shop.example")
    for mail in ({"sender": f"{odd}@shop.example"}, {"helo": odd}):
        assert greylist.check(**MAIL | mail, deadline=60).reason == "new"


def test_very_long_sender_can_still_pass_spf(server: NameServer, greylist: Greylist) -> None:
    greylist.configure({"spf": "exempt"})
    server.spf("shop.example", "exists:%{l}.spf.shop.example ip4:192.0.2.7 -all")
    assert reason(greylist, sender=f"{LONG}@shop.example") == "spf"


def test_spf_evaluation_triggers_no_deprecation_warning(
    server: NameServer, greylist: Greylist, monkeypatch: pytest.MonkeyPatch
) -> None:
    split = re.split

    def split_of_python_3_13(pattern: str, text: str, *positional: int, **options: int) -> list[str]:
        if positional:
            raise DeprecationWarning("'maxsplit' is passed as positional argument")
        return split(pattern, text, **options)

    monkeypatch.setattr(re, "split", split_of_python_3_13)
    greylist.configure({"spf": "exempt"})
    server.spf("strict.example", "exists:%{l}.strict.example ip4:192.0.2.7 -all")
    assert reason(greylist, sender="a@strict.example") == "spf"


@pytest.mark.parametrize("macro", ["%{l}", "%{S}", "%{h}"])
@pytest.mark.parametrize("name", [LONG, LONG[:63], LONG[:253]], ids=len)
def test_spf_macro_expansion_is_bounded(
    server: NameServer, greylist: Greylist, monkeypatch: pytest.MonkeyPatch, macro: str, name: str
) -> None:
    expand, lengths = spftrace.evaluator.expand, []

    async def counted(*arguments: Any, **options: Any) -> str:
        lengths.append(len(text := await expand(*arguments, **options)))
        return text

    monkeypatch.setattr(spftrace.evaluator, "expand", counted)
    server.spf("many.example", f"a:{macro * 63} -all")
    server.spf("text.example", "-all exp=many.example")
    server.spf("most.example", f"a:{macro * dns_spf.SPF_MACROS} -all")
    for domain in ("many", "text", "most"):
        assert greylist.check(**MAIL | {"sender": f"{name}@{domain}.example"}, helo=name, deadline=60).reason == "new"
    assert len(lengths) == 1, "only the term within the limit"
    assert max(lengths) <= dns_spf.SPF_MACROS * limits.NAME_BYTES


# --- suspicious clients


def test_suspicious_mode_defers_only_suspicious_clients(
    server: NameServer, host: LocalHost, greylist: Greylist, ask: Ask
) -> None:
    greylist.configure({"clients": "suspicious", "dnsbl": "a.example, b.example"})
    server.add("9.2.0.192.b.example", "A", "127.0.0.2")
    server.add("1." + "0." * 23 + "8.b.d.0.1.0.0.2.a.example", "A", "127.0.0.4")
    server.add("7.2.0.192.a.example", "A", "127.255.255.254", "203.0.113.1")  # a refusal, and a domain for sale
    assert ask() == "unsuspicious"
    assert ask(client_name="unknown", sender="c@c.example") == "new"
    assert ask(client_name="dsl-7.isp.example", sender="d@d.example") == "new"
    assert ask(client="2001:db8::1", sender="e@e.example") == "new"
    assert ask(client="192.0.2.9") == "new"
    assert "b.example lists the client" in greylist.explain(**MAIL | {"client": "192.0.2.9"})["text"]
    host.now += DELAY
    assert ask(client="192.0.2.9") == "waited"


KEY = "k3y" * 8


@pytest.mark.parametrize(
    ("entries", "words"),
    [
        ({"2.0.0.127": "127.255.255.254", "7.2.0.192": "127.255.255.254"}, "refuses .* 127.255.255.254"),
        ({"2.0.0.127": "127.0.0.2", "7.2.0.192": "127.0.0.255"}, "refuses .* 127.0.0.255"),
        ({}, "lacks the test entry"),
        ({"2.0.0.127": "203.0.113.1"}, "lacks the test entry"),
        ({"2.0.0.127": "127.0.0.2", "1.0.0.127": "127.0.0.2"}, "lists 127.0.0.1"),
        ({"2.0.0.127": "127.0.0.2", "1.0.0.127": "127.0.0.2", "4.0.41.198": "127.0.0.2"}, "lists every address"),
        (None, "does not answer"),
    ],
)
def test_broken_block_list_raises_an_alarm_until_it_recovers(
    server: NameServer, greylist: Greylist, monkeypatch: pytest.MonkeyPatch, entries: dict[str, str] | None, words: str
) -> None:
    zone = f"{KEY}.bl.example"
    server.add("2.0.0.127.good.example", "A", "127.0.0.2")
    for entry, answer in (entries or {}).items():
        server.add(f"{entry}.{zone}", "A", answer)
    if entries is None:
        server.codes[zone] = dns.rcode.SERVFAIL
    greylist.configure({"clients": "suspicious", "dnsbl": f"good.example, {zone}"})
    assert reason(greylist) == "unsuspicious"
    text = eventually(lambda: backend_of(greylist).alarms().get("dnsbl"))
    assert re.match(rf"the block list \*\*\*.bl.example {words}", text)
    assert "good" not in text
    assert text in greylist.explain(**MAIL)["text"]
    server.codes.clear()
    for entry, answer in ("2.0.0.127", "127.0.0.2"), ("1.0.0.127", "127.0.0.1"):
        server.add(f"{entry}.{zone}", "A", answer)
    later = time.monotonic
    monkeypatch.setattr(time, "monotonic", lambda: later() + greylist_limits.DNSBL_TEST_SECONDS)
    eventually(lambda: not backend_of(greylist).alarms())


@pytest.mark.parametrize("fault", ["dead", "lists everyone"])
def test_broken_block_list_is_skipped_until_it_recovers(server: NameServer, greylist: Greylist, fault: str) -> None:
    for name in ("2.0.0.127.good", "9.2.0.192.good", "2.0.0.127.bad", "1.0.0.127.bad", "7.2.0.192.bad"):
        server.add(f"{name}.example", "A", "127.0.0.2")
    server.add("4.0.41.198.bad.example", "A", "127.0.0.2")
    if fault == "dead":
        server.codes["bad.example"] = dns.rcode.SERVFAIL
    greylist.configure({"clients": "suspicious", "dnsbl": "bad.example, good.example"})
    eventually(lambda: "bad.example" in backend_of(greylist).alarms().get("dnsbl", ""))
    assert reason(greylist) == "unsuspicious"
    assert reason(greylist, client="192.0.2.9", sender="c@c.example") == "new"
    assert not [name for name in server.asked if name.endswith("2.0.192.bad.example")]

    server.add("1.0.0.127.bad.example", "A", "127.0.0.1")
    server.codes.clear()
    eventually(lambda: greylist.check(**MAIL, deadline=60).action == "defer")
    assert backend_of(greylist).alarms() == {}


@pytest.mark.parametrize("flaw", ["lists it", "refuses to answer"])
def test_dnsbl_is_used_even_if_it_fails_the_localhost_test(server: NameServer, flaw: str) -> None:
    for entry in ("2.0.0.127", "1.0.0.127"):
        server.add(f"{entry}.own.example", "A", "127.0.0.2")
    if flaw == "refuses to answer":
        server.codes["1.0.0.127.own.example"] = dns.rcode.REFUSED

    async def usable_after_test() -> list[str]:
        tester = Probes(Nameservers.of(server.address))
        await tester.test_zones(["own.example"])
        return tester.usable_zones(["own.example"])

    assert asyncio.run(usable_after_test()) == ["own.example"]


@pytest.mark.usefixtures("resolv_conf")
def test_private_dnsbl_is_used_even_if_it_lacks_the_standard_test_record(server: NameServer, host: LocalHost) -> None:
    server.add("4.3.2.1.rbl.internal", "A", "127.0.0.2")
    with closing_part(make_greylist(host, nameservers=Nameservers.of("system"))) as greylist:
        greylist.configure({"clients": "suspicious", "dnsbl": "rbl.internal"})
        assert "lacks the test entry" in eventually(lambda: backend_of(greylist).alarms().get("dnsbl"))
        assert reason(greylist, client="1.2.3.4") == "new"


@pytest.mark.parametrize("zones", ["zen", "a.example*2", "a.example=127.0.0.2", 5, "a.example " * 9])
def test_invalid_zones_are_rejected(greylist: Greylist, zones: Any) -> None:
    with pytest.raises(Rejected, match="dnsbl takes up to 8 domain names"):
        greylist.configure({"dnsbl": zones})


# --- the cost of DNS


def test_accepted_mail_causes_no_dns_queries(server: NameServer, host: LocalHost, greylist: Greylist) -> None:
    server.spf("shop.example", "-all", ttl=0)
    assert reason(greylist) == "new"
    assert server.asked == ["shop.example"] * 2, "the time to live is kept"
    host.now += DELAY
    assert [reason(greylist), reason(greylist), reason(greylist, recipient="abuse@x.example")] == [
        "waited",
        "known",
        "role",
    ]
    greylist.configure({"spf": "off"})
    assert reason(greylist, sender="a@other.example") == "new"
    assert len(server.asked) == 2


def test_cached_spf_result_is_used_without_a_dns_lookup(
    server: NameServer, host: LocalHost, greylist: Greylist, monkeypatch: pytest.MonkeyPatch
) -> None:
    server.spf("shop.example", POOL)
    assert reason(greylist, sender="first@shop.example") == "new"
    monkeypatch.setattr(Lookups, "ask", None)
    monkeypatch.setattr(DnsChecks, "note_repetition", None)
    assert greylist.check(**MAIL).reason == greylist.check(**MAIL | {"client": "10.0.0.1"}).reason == "new"
    host.now += DELAY
    assert greylist.check(**MAIL | {"client": "198.51.100.1", "client_name": "unknown"}).reason == "waited"
    assert [(each["deferred"], each["passed"]) for each in greylist.stats()["nodes"].values()] == [(3, 1)]


def test_mail_that_does_not_pass_spf_is_serialized_only_once(
    server: NameServer, greylist: Greylist, monkeypatch: pytest.MonkeyPatch
) -> None:
    packed = []
    pack = Packer.pack

    def note_and_pack(packer: Packer, batch: MailBatch) -> None:
        packed.extend(mail.sender for mail in batch.mails)
        pack(packer, batch)

    monkeypatch.setattr(Packer, "pack", note_and_pack)
    server.spf("shop.example", POOL)
    server.spf("forged.example", "-all")
    senders = ["a@forged.example", "a@without-spf.example", "a@shop.example"]
    assert [greylist.check(**MAIL | {"sender": each}, deadline=60).reason for each in senders] == ["new"] * 3
    assert packed == [*senders, "a@shop.example"]


def test_mails_waiting_for_the_same_dns_answer_resume_together(
    server: NameServer, greylist: Greylist, monkeypatch: pytest.MonkeyPatch
) -> None:
    repetitions = []
    decide = Decider.decide

    def note_and_decide(decider: Decider, batch: MailBatch, on_decided: Any) -> None:
        if batch.findings[0].is_repetition:
            repetitions.append(len(batch.mails))
        decide(decider, batch, on_decided)

    monkeypatch.setattr(Decider, "decide", note_and_decide)
    server.spf("shop.example", POOL)
    assert reason(greylist, sender="a@known.example") == "new"
    server.awake.clear()
    senders = [*(f"{each}@shop.example" for each in "abcde"), "b@known.example"]
    answered: list[int] = []
    mails = [Mail(**MAIL | {"sender": each}) for each in senders]
    greylist.submit_many(lambda indexes, _: answered.extend(indexes), mails, deadline=60)
    assert answered == [5]
    assert greylist.explain(**MAIL | {"sender": "a@" + "x" * 64 + ".example"})["spf"] == "none", "the others wait now"
    server.awake.set()
    eventually(lambda: len(answered) == len(mails))
    assert repetitions == [5]


@pytest.mark.parametrize("ttls", [(0, 3600), (3600, 3600), (3600, 0)], ids=str)
def test_duplicate_request_is_counted_once_with_or_without_cached_dns(
    server: NameServer, host: LocalHost, greylist: Greylist, ttls: tuple[int, int], monkeypatch: pytest.MonkeyPatch
) -> None:
    server.spf("shop.example", POOL, ttl=ttls[0])
    assert reason(greylist) == "new"
    host.now += DELAY
    server.spf("shop.example", POOL, ttl=ttls[1])
    retry = MAIL | {"client": "198.51.100.1", "client_name": "unknown", "instance": "1", "deadline": 60}
    verdict = greylist.check(**retry)
    if not ttls[1]:
        monkeypatch.setattr(Lookups, "known_spf", lambda *_: None)
    assert (verdict.reason, greylist.check(**retry)) == ("waited", verdict)
    assert [(each["deferred"], each["passed"]) for each in greylist.stats()["nodes"].values()] == [(1, 1)]


def test_compiled_spf_record_expires_with_its_shortest_ttl(
    server: NameServer, greylist: Greylist, monkeypatch: pytest.MonkeyPatch
) -> None:
    server.spf("shop.example", "include:inner.example include:last.example -all")
    server.spf("inner.example", POOL, ttl=600)
    server.spf("last.example", "-all")
    assert greylist.explain(**MAIL)["spf"] == "pass"
    server.spf("inner.example", "-all")
    assert (greylist.explain(**MAIL)["spf"], server.asked) == ("pass", ["shop.example", "inner.example"])
    earlier = time.monotonic
    monkeypatch.setattr(time, "monotonic", lambda: earlier() + 600)
    assert (greylist.explain(**MAIL)["spf"], server.asked[2:]) == ("fail", ["inner.example", "last.example"])


def test_compiled_spf_cache_is_bounded(server: NameServer, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(service, "SPF_COMPILED_BYTES", 4_000)
    client, domains = ip_address(MAIL["client"]), [f"{each}.example" for each in "abcde"]
    results: SimpleQueue[Any] = SimpleQueue()
    with closing(Lookups(Nameservers.of(server.address))) as lookups:
        for domain in domains:
            server.spf(domain, POOL)
            lookups.ask(DnsQuestion(client, f"a@{domain}", "", ()), 60, results.put)
            assert results.get(timeout=60).spf.result == "pass"
        assert [each for each in domains if lookups.known_spf(each, client.packed)] == domains[-2:]


@pytest.mark.parametrize(("ttl", "questions"), [(0, 2), (3600, 1)])
def test_negative_caching_respects_the_zones_ttl(
    server: NameServer, greylist: Greylist, ttl: int, questions: int
) -> None:
    server.absent_ttl = ttl
    assert reason(greylist) == "new"
    assert server.asked == ["shop.example"] * questions


def test_dns_cache_deduplicates_queries_and_is_bounded(server: NameServer, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dns_resolver, "DNS_CACHE_BYTES", 1_000)
    nameservers = Nameservers.of(server.address)
    assert nameservers is not None
    resolver = make_resolver(nameservers)

    async def ask_all() -> None:
        for name in "abacab":
            await asyncio.gather(resolver.query(name, "A"), resolver.query(name, "A"))

    asyncio.run(ask_all())
    assert server.asked == list("abcb")


def test_canceling_one_caller_does_not_cancel_a_shared_query(server: NameServer) -> None:
    server.add("a.example", "A", "192.0.2.1")
    server.awake.clear()
    resolver = make_resolver(Nameservers.of(server.address))

    async def ask_and_give_up() -> list[Any]:
        callers = [asyncio.create_task(resolver.query("a.example", "A")) for _ in range(4)]
        await asyncio.sleep(0)
        assert asyncio.all_tasks() == {*callers, asyncio.current_task()}
        callers[0].cancel()
        callers[2].cancel()
        await asyncio.wait([callers[0], callers[2]])
        server.awake.set()
        return await asyncio.wait_for(asyncio.gather(callers[1], callers[3]), 60)

    assert asyncio.run(ask_and_give_up()) == [["192.0.2.1"]] * 2
    assert server.asked == ["a.example"] * 2


def test_checks_stop_waiting_for_an_unresponsive_name_server(
    server: NameServer, greylist: Greylist, monkeypatch: pytest.MonkeyPatch
) -> None:
    greylist.configure({"clients": "suspicious", "dnsbl": "a.example"})
    greylist.lists.add("allow", "sender-domain", "partner.example")
    server.add("7.2.0.192.a.example", "A", "127.0.0.2")
    server.awake.clear()
    monkeypatch.setattr(greylist_limits, "DNS_WAIT_SECONDS", 0.02)
    mails = [MAIL, MAIL | {"sender": "a@partner.example"}, MAIL | {"client_name": "unknown"}]
    assert [greylist.check(**mail).reason for mail in mails] == ["unsuspicious", "allowed", "new"]
    assert server.address.replace(":", " port ") in eventually(lambda: backend_of(greylist).alarms().get("dns"))
    monkeypatch.setattr(greylist_limits, "DNS_WAIT_SECONDS", 60.0)
    verdicts: SimpleQueue[Any] = SimpleQueue()
    greylist.submit(lambda verdict, _: verdicts.put(verdict), **MAIL, deadline=120)
    assert verdicts.get(timeout=30).reason == "unsuspicious"
    server.awake.set()
    eventually(lambda: greylist.check(**MAIL).action == "defer" and "dns" not in backend_of(greylist).alarms())


def test_flood_of_slow_domains_does_not_bypass_spf(server: NameServer, greylist: Greylist) -> None:
    server.spf("shop.example", "-all")
    server.codes["slow.example"] = None
    greylist.lists.add("allow", "sender-domain", "shop.example")
    for number in range(service.DNS_LOOKUPS):
        greylist.submit(lambda *_: None, **MAIL | {"sender": f"a@{number}.slow.example"}, deadline=0.01)
    eventually(lambda: any(each.startswith("_probe") for each in server.asked))
    assert reason(greylist) == "new"


def test_close_completes_checks_that_are_waiting_for_dns(server: NameServer, greylist: Greylist) -> None:
    server.awake.clear()
    verdicts: list[Any] = []
    for number in range(service.DNS_LOOKUPS + 1):
        greylist.submit(
            lambda verdict, _: verdicts.append(verdict), **MAIL | {"recipient": f"{number}@example.org"}, deadline=120
        )
    assert len(verdicts) == 1, "the one beyond the limit"
    backend_of(greylist).close()
    assert [each.reason for each in verdicts] == ["new"] * (service.DNS_LOOKUPS + 1)


# --- name servers


@pytest.fixture
def resolv_conf(server: NameServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A replacement for /etc/resolv.conf that points to `server`."""
    path = tmp_path / "resolv.conf"
    path.write_text("# nameserver 127.0.0.9\nnameserver what\nnameserver 127.0.0.1 # local\n")
    monkeypatch.setattr(system, "RESOLV_CONF", str(path))
    monkeypatch.setattr(system, "DNS_PORT", int(server.address.partition(":")[2]))
    return path


@pytest.mark.parametrize("fault", ["mute", "closed", "refusing", "referring"])
def test_dead_primary_name_server_is_skipped_and_logged(
    server: NameServer, host: LocalHost, fault: str, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    def is_forgery_found(domain: str) -> bool:
        server.spf(domain, "-all")
        return greylist.explain("192.0.2.7", f"a@{domain}", "b@example.org")["spf"] == "fail"

    async def probe_briefly(asked: Any, question: bytes, deadline: float) -> Any:
        return await dns_resolver.exchange(asked, question, 0.01 if asked == nameservers.addresses[0] else deadline)

    with ExitStack() as stack:
        with ExitStack() as running:
            first = running.enter_context(NameServer())
            if fault == "referring":
                first.only_refers = True
            else:
                first.codes[""] = dns.rcode.REFUSED if fault == "refusing" else None
            if fault != "closed":
                stack.enter_context(running.pop_all())
        if fault == "mute":
            monkeypatch.setattr(dns_probes, "exchange", probe_briefly)
        nameservers = Nameservers.of([first.address, server.address])
        greylist = stack.enter_context(closing_part(make_greylist(host, nameservers=nameservers)))
        assert is_forgery_found("a.example")
        eventually(lambda: first.address.replace(":", " port ") in caplog.text)
        assert is_forgery_found("b.example")
        assert "b.example" not in first.asked
        assert backend_of(greylist).alarms() == {}


@pytest.fixture
def public() -> Iterator[NameServer]:
    """A second name server, which the block list `bl.example` refuses."""
    with NameServer() as public:
        for number in range(256):
            public.add(f"{number}.2.0.192.bl.example", "A", "127.255.255.254")
        yield public


def is_listed(lookups: Lookups, number: int) -> bool:
    found: SimpleQueue[Any] = SimpleQueue()
    lookups.ask(DnsQuestion(ip_address(f"192.0.2.{number}"), "", "", ("bl.example",)), 60, found.put)
    return bool(found.get(timeout=60).listed_by)


def test_dnsbl_queries_do_not_fail_over_after_one_unrelated_timeout(
    server: NameServer, public: NameServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(dns_resolver, "DNS_NEXT_SERVER_SECONDS", 0.0)
    for number in range(20):
        server.add(f"{number}.2.0.192.bl.example", "A", "127.0.0.2")
    server.codes["slow.example"] = None
    public.spf("slow.example", "-all")
    with closing(Lookups(Nameservers.of([server.address, public.address]))) as lookups:
        found: SimpleQueue[Any] = SimpleQueue()
        lookups.ask(DnsQuestion(ip_address("192.0.2.7"), "a@slow.example", "", ()), 60, found.put)
        assert found.get(timeout=60).spf == SpfResult("fail")
        assert all(is_listed(lookups, number) for number in range(20))
    assert not [name for name in public.asked if name.endswith("bl.example")]


def test_primary_name_server_is_used_again_after_it_recovers(
    server: NameServer, public: NameServer, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    server.add("7.2.0.192.bl.example", "A", "127.0.0.2")
    server.codes[""] = dns.rcode.SERVFAIL
    monkeypatch.setattr(dns_resolver, "DNS_QUERY_SECONDS", 0.3)
    with closing(Lookups(Nameservers.of([server.address, public.address]))) as lookups:
        assert not is_listed(lookups, 7)
        eventually(lambda: server.address.replace(":", " port ") in caplog.text)
        server.codes.clear()
        eventually(lambda: is_listed(lookups, 7))  # The refusal's time to live of an hour does not count.


def test_non_recursive_name_server_raises_an_alarm(server: NameServer, greylist: Greylist) -> None:
    server.only_refers = True
    assert greylist.explain("192.0.2.7", "a@shop.example", "b@example.org")["spf"] == "temperror"
    eventually(lambda: "dns" in backend_of(greylist).alarms())


@pytest.mark.parametrize(
    ("flags", "kinds", "is_absence"),
    [
        ("QR RA", ["SOA", "NS"], True),
        ("QR", ["SOA"], True),
        ("QR RA", [], True),
        ("QR AA", [], True),
        ("QR RA", ["NS"], False),
        ("QR", [], False),
    ],
)
def test_empty_answer_is_distinguished_from_a_referral(flags: str, kinds: list[str], is_absence: bool) -> None:
    question = wire.to_question(b"id", "shop.example", "TXT")
    response = dns.message.make_response(dns.message.from_wire(question))
    response.flags = dns.flags.from_text(flags)
    records = {"SOA": ". . 1 1 1 1 60", "NS": "ns.example."}
    response.authority += [dns.rrset.from_text("example.", 60, "IN", kind, records[kind]) for kind in kinds]
    assert (wire.to_answer(question, response.to_wire()) is not None) == is_absence


def test_stray_datagrams_are_ignored(server: NameServer, greylist: Greylist) -> None:
    server.sends_strays = True
    server.spf("shop.example", "-all")
    assert greylist.explain("192.0.2.7", "a@shop.example", "b@example.org")["spf"] == "fail"
    assert server.asked == ["shop.example"]


def test_dns_refusal_is_recognized_without_a_question_section() -> None:
    question = wire.to_question(b"id", "shop.example", "TXT")
    refusal = b"id\x81\x05" + bytes(8)
    assert wire.is_reply(question, refusal)
    assert wire.to_answer(question, refusal) is None


def test_ipv6_zone_id_of_a_name_server_keeps_its_case() -> None:
    assert Nameservers.of("FE80::1%enX0").addresses == (("fe80::1%enX0", 53),)


@pytest.mark.parametrize("code", [dns.rcode.SERVFAIL, None])
def test_dns_failures_for_sender_domains_raise_no_alarm(
    server: NameServer, greylist: Greylist, code: dns.rcode.Rcode | None
) -> None:
    def probes() -> int:
        assert greylist.check(**MAIL | {"sender": f"a@{len(server.asked)}.broken.example"}, deadline=0.02).reason
        assert backend_of(greylist).alarms() == {}
        return sum(each.startswith("_probe") for each in server.asked)

    server.codes["broken.example"] = code
    eventually(lambda: probes() > dns_probes.DNS_PROBES)


def test_resolver_that_fails_for_every_name_raises_an_alarm(server: NameServer, greylist: Greylist) -> None:
    server.codes[""] = dns.rcode.SERVFAIL
    assert reason(greylist) == "new"
    eventually(lambda: "dns" in backend_of(greylist).alarms())
    assert "without SPF" in greylist.explain(**MAIL)["text"]
    greylist.configure({"spf": "off"})
    assert backend_of(greylist).alarms() == {}


@pytest.mark.parametrize("changes", [{"dnsbl": "a.example"}, {"spf": "exempt"}])
def test_alarm_is_raised_when_settings_need_dns_but_there_is_no_name_server(
    host: LocalHost, changes: dict[str, str]
) -> None:
    greylist = make_greylist(host)
    assert backend_of(greylist).alarms() == {}
    greylist.configure(changes)
    assert next(iter(changes)) in backend_of(greylist).alarms()["dns"]


def test_lost_dns_query_is_resent_before_the_check_times_out(monkeypatch: pytest.MonkeyPatch) -> None:
    waits = []

    async def time_out(descriptor: int, seconds: float) -> bool:
        waits.append(seconds)
        return False

    monkeypatch.setattr(dns_resolver, "_is_readable", time_out)
    question = wire.to_question(b"id", "shop.example", "TXT")
    with socket.socket(type=socket.SOCK_DGRAM) as silent:
        silent.bind(("127.0.0.1", 0))
        silent.settimeout(60)
        asyncio.run(dns_resolver.exchange(silent.getsockname(), question, dns_resolver.DNS_QUERY_SECONDS))
        assert [silent.recv(512) for _ in waits] == [question] * len(waits)
    assert waits[0] < greylist_limits.DNS_WAIT_SECONDS / 2
    assert sum(waits) == pytest.approx(dns_resolver.DNS_QUERY_SECONDS)


@pytest.mark.parametrize("text", [None, "", "search example.org\nnameserver what\n"])
def test_resolver_defaults_to_localhost_without_a_nameserver_line(
    server: NameServer, host: LocalHost, resolv_conf: Path, text: str | None
) -> None:
    if text is None:
        resolv_conf.unlink()
    else:
        resolv_conf.write_text(text)
    server.spf("shop.com", "-all")
    with closing_part(make_greylist(host, nameservers=Nameservers.of("system"))) as greylist:
        assert greylist.explain("1.2.3.4", "a@shop.com", "b@example.org")["spf"] == "fail"


def test_resolv_conf_is_reloaded_when_it_changes(server: NameServer, host: LocalHost, resolv_conf: Path) -> None:
    text = resolv_conf.read_text()
    resolv_conf.write_text("nameserver 127.0.0.9\n")
    server.spf("two.shop.com", "-all")
    with (
        NameServer(system.DNS_PORT, "127.0.0.9") as broken,
        closing_part(make_greylist(host, nameservers=Nameservers.of("system"))) as greylist,
    ):
        broken.codes[""] = dns.rcode.SERVFAIL
        assert greylist.explain("1.2.3.4", "a@one.shop.com", "b@example.org")["spf"] == "temperror"
        assert "127.0.0.9 port" in eventually(lambda: backend_of(greylist).alarms().get("dns"))
        resolv_conf.write_text(text)
        eventually(lambda: not backend_of(greylist).alarms())
        assert greylist.explain("1.2.3.4", "a@two.shop.com", "b@example.org")["spf"] == "fail"


@pytest.mark.usefixtures("resolv_conf")
def test_system_resolver_is_not_queried_for_reserved_names_or_addresses(server: NameServer, host: LocalHost) -> None:
    server.spf("gmx.com", "include:example.org -all")
    with closing_part(make_greylist(host, nameservers=Nameservers.of("system"))) as greylist:
        for client in ("192.0.2.7", "10.0.0.1", "127.0.0.1", "::1", "2001:db8::1", "::ffff:10.0.0.1", "100.64.0.1"):
            greylist.check(client=client, sender="a@gmx.com", recipient="b@example.org", deadline=60)
        for domain in (
            "example.net",
            "a.Example.COM.",
            "a.test",
            "a.invalid",
            "shop.example",
            "localhost",
            "[1.2.3.4]",
        ):
            greylist.check(client="1.2.3.4", sender=f"a@{domain}", recipient="b@example.org", deadline=60)
        assert server.asked == []
        greylist.check(client="1.2.3.4", sender="a@gmx.com", recipient="b@example.org", deadline=60)
        assert server.asked == ["gmx.com"]


def test_dns_is_disabled_in_tests_and_their_subprocesses() -> None:
    assert Nameservers.of(None) is None
    assert subprocess.check_output([sys.executable, "-Sc", f"import os; print(os.environ['{VARIABLE}'])"]) == b"none\n"


def test_name_servers_must_be_ip_addresses(monkeypatch: pytest.MonkeyPatch) -> None:
    assert Nameservers.of("::1, [::1]:54 127.0.0.1:55") == Nameservers((("::1", 53), ("::1", 54), ("127.0.0.1", 55)))
    for wrong in ("ns.example", "127.0.0.1:0", "127.0.0.1:70000", "none 127.0.0.1"):
        with pytest.raises(Rejected, match="nameserver"):
            Nameservers.of(wrong)
    monkeypatch.delenv(VARIABLE)
    assert Nameservers.of(None) == Nameservers(())
