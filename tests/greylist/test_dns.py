"""SPF, DNSBLs and the built-in exemptions, with a name server on loopback."""

from __future__ import annotations

import asyncio
import subprocess
import sys
import tomllib
from collections.abc import Callable, Iterator
from contextlib import closing
from queue import SimpleQueue
from typing import Any

import dns.asyncresolver
import dns.nameserver
import pytest
import spftrace.evaluator

from raftcluster import limits
from raftcluster.errors import Rejected, Unavailable
from raftcluster.greylist import exemptions
from raftcluster.greylist.api import Greylist
from raftcluster.greylist.lookups.nameservers import VARIABLE, Nameservers
from raftcluster.greylist.lookups.resolver import CachingResolver
from raftcluster.machines.greylist.lists.machine import ListsMachine
from raftcluster.machines.greylist.machine import GreylistMachine
from raftcluster.machines.greylist.settings import Settings
from tests.support.helpers import eventually
from tests.support.local_host import LocalHost, MemoryRows
from tests.support.name_server import NameServer

DELAY = Settings().waits().delay
MAIL: dict[str, Any] = {
    "client": "192.0.2.7",
    "client_name": "mx.one.example",
    "sender": "a@shop.example",
    "recipient": "b@example.org",
}
Ask = Callable[..., str]


@pytest.fixture
def server(monkeypatch: pytest.MonkeyPatch) -> Iterator[NameServer]:
    for name in ("DNS_WAIT_SECONDS", "DNS_QUERY_SECONDS", "SPF_SECONDS"):
        monkeypatch.setattr(limits, name, 60.0)  # A busy machine is no silent server.
    with NameServer() as server:
        yield server


@pytest.fixture
def host() -> LocalHost:
    return LocalHost([GreylistMachine(), ListsMachine()])


@pytest.fixture
def greylist(host: LocalHost, server: NameServer) -> Iterator[Greylist]:
    with closing(Greylist(host, MemoryRows(), nameservers=Nameservers.of(server.address))) as greylist:
        yield greylist


@pytest.fixture(params=["check", "acheck", "submit"])
def ask(request: pytest.FixtureRequest, greylist: Greylist) -> Ask:
    return lambda **changes: reason(greylist, request.param, **changes)


def reason(greylist: Greylist, how: str = "check", **changes: Any) -> str:
    """The reason of a verdict, which `explain` has foretold."""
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
def test_roles_and_providers_pass_at_once(greylist: Greylist, mail: dict[str, str], expected: str) -> None:
    assert reason(greylist, **mail) == expected


def test_built_in_exemptions_are_switched_off_all_or_singly(greylist: Greylist) -> None:
    greylist.lists.add("greylist", "client-name", "amazonses.com")
    assert reason(greylist, client_name="a8-31.smtp-out.amazonses.com", sender="c@x.example") == "new"
    greylist.configure({"exempt_providers": False, "exempt_roles": False})
    assert reason(greylist, client_name="mail.google.com", recipient="abuse@example.org") == "new"


def test_each_provider_has_two_credited_sources() -> None:
    file = tomllib.loads(exemptions.TEXT)
    assert all(len(set(each["sources"]) & set(file["sources"])) >= 2 for each in file["providers"].values())


def test_renewal_follows_the_records_and_loses_nothing_to_a_broken_one(server: NameServer, greylist: Greylist) -> None:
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


@pytest.mark.parametrize("mode", MODES, ids=str)
def test_the_hosts_of_a_record_share_one_wait(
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


def test_a_node_without_a_quorum_knows_pools(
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
def test_bots_gain_nothing_by_a_record_of_their_own(
    server: NameServer, host: LocalHost, greylist: Greylist, spf: str, terms: str, name: str, dnsbl: str
) -> None:
    greylist.configure({"spf": spf, "dnsbl": dnsbl})
    server.spf("shop.example", terms)
    for client in ("192.0.2.7", "198.51.100.7"):
        server.add(".".join(reversed(client.split("."))) + ".bl.example", "A", "127.0.0.2")
        assert reason(greylist, client=client, client_name=name) == "new"
        host.now += DELAY


def test_rented_hosts_with_generated_names_are_a_pool(server: NameServer, host: LocalHost, greylist: Greylist) -> None:
    server.spf("shop.example", "ip4:192.0.2.7 ip4:198.51.100.7 -all")
    assert reason(greylist, client_name="ec2-192-0-2-7.eu-west-1.compute.amazonaws.com") == "new"
    host.now += DELAY
    assert reason(greylist, client="198.51.100.7", client_name="static.7.100.51.198.clients.hoster.example") == "waited"


def test_a_late_answer_still_serves_the_retry(server: NameServer, host: LocalHost, greylist: Greylist) -> None:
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
def test_exempt_mail_leaves_no_wait_behind(
    server: NameServer, host: LocalHost, greylist: Greylist, mode: dict[str, bool]
) -> None:
    greylist.configure({"spf": "exempt", **mode})
    server.spf("shop.example", POOL)
    assert reason(greylist, instance="1") == "spf"
    host.now += DELAY
    assert reason(greylist, instance="2") == "known"
    assert not any(each["deferred"] for each in greylist.stats()["nodes"].values())


def test_the_ranges_of_a_provider_are_exempt_but_not_those_of_its_customer(server: NameServer, ask: Ask) -> None:
    server.spf("shop.example", "include:sendgrid.net ip4:198.51.100.0/24 -all")
    server.spf("sendgrid.net", "ip4:192.0.2.0/24 ~all")
    assert ask(client="198.51.100.1", sender="c@shop.example") == "new"
    assert ask() == "spf"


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
def test_only_a_record_that_names_the_client_exempts(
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
def test_spf_takes_addresses_in_every_form(server: NameServer, greylist: Greylist, mail: dict[str, Any]) -> None:
    greylist.configure({"spf": "exempt"})
    server.spf("xn--bcher-kva.example", "ip4:192.0.2.7 ip6:2001:db8::/48 -all")
    assert greylist.check(**MAIL | mail, deadline=60).reason == "spf"


@pytest.mark.parametrize("part", ["sender", "recipient"])
@pytest.mark.parametrize(
    "local", ["a\x01b", "box+\x7f", "a\udcff", "\ud800", "\x01" * 2_000, "a" * 7_000], ids=range(6)
)
def test_odd_addresses_are_greylisted_like_others(host: LocalHost, ask: Ask, part: str, local: str) -> None:
    mail = {part: f"{local}@shop.example"}
    assert ask(**mail) == "new"
    host.now += DELAY
    assert ask(**mail) == "waited"


def test_a_greylist_entry_and_skip_spf_go_before_spf(server: NameServer, greylist: Greylist) -> None:
    server.spf("shop.example", "ip4:192.0.2.7 -all")
    greylist.configure({"spf": "exempt"})
    greylist.lists.add("greylist", "sender", "c@shop.example")
    assert reason(greylist, sender="c@shop.example") == "new"
    greylist.configure({"skip_spf": False})
    assert reason(greylist) == "new"


@pytest.mark.parametrize("end", ["-all", "~all"])
def test_an_allowed_sender_domain_lets_no_forgery_in(
    server: NameServer, greylist: Greylist, ask: Ask, end: str
) -> None:
    server.spf("shop.example", f"ip4:198.51.100.0/24 {end}")
    greylist.lists.add("allow", "sender-domain", "shop.example")
    greylist.lists.add("allow", "recipient", "sales@example.org")
    assert ask(client="198.51.100.1") == "allowed"
    assert ask() == "new"
    assert "may be forged" in greylist.explain(**MAIL)["text"]
    assert ask(recipient="sales@example.org") == ask(sender="a@no-record.shop.example") == "allowed"


LONG = "a." * 995 + "a"


@pytest.mark.parametrize(
    "terms", ["-all", "exists:%{l}.%{h}.spf.shop.example -all", "include:%{l}.%{h}.spf.shop.example -all"]
)
@pytest.mark.parametrize("odd", [LONG, "a" * 7_000, "a" * 64, "a..b", "a\x01", "\ud800"], ids=range(6))
def test_a_forger_gains_nothing_by_an_odd_sender_or_helo(
    server: NameServer, greylist: Greylist, terms: str, odd: str
) -> None:
    server.spf("shop.example", terms)
    greylist.lists.add("allow", "sender-domain", "shop.example")
    for mail in ({"sender": f"{odd}@shop.example"}, {"helo": odd}):
        assert greylist.check(**MAIL | mail, deadline=60).reason == "new"


def test_a_long_sender_keeps_the_benefit_of_spf(server: NameServer, greylist: Greylist) -> None:
    greylist.configure({"spf": "exempt"})
    server.spf("shop.example", "exists:%{l}.spf.shop.example ip4:192.0.2.7 -all")
    assert reason(greylist, sender=f"{LONG}@shop.example") == "spf"


@pytest.mark.parametrize("macro", ["%{l}", "%{S}", "%{h}"])
@pytest.mark.parametrize("name", [LONG, LONG[:63], LONG[:253]], ids=len)
def test_macros_expand_to_a_bounded_length(
    server: NameServer, greylist: Greylist, monkeypatch: pytest.MonkeyPatch, macro: str, name: str
) -> None:
    expand, lengths = spftrace.evaluator.expand, []

    async def counted(*arguments: Any, **options: Any) -> str:
        lengths.append(len(text := await expand(*arguments, **options)))
        return text

    monkeypatch.setattr(spftrace.evaluator, "expand", counted)
    server.spf("many.example", f"a:{macro * 63} -all")
    server.spf("text.example", "-all exp=many.example")
    server.spf("most.example", f"a:{macro * limits.SPF_MACROS} -all")
    for domain in ("many", "text", "most"):
        assert greylist.check(**MAIL | {"sender": f"{name}@{domain}.example"}, helo=name, deadline=60).reason == "new"
    assert len(lengths) == 2, "the name of the explanation, and the term within the limit"
    assert max(lengths) <= limits.SPF_MACROS * limits.NAME_BYTES


# --- suspicious clients


def test_only_suspicious_clients_wait(server: NameServer, host: LocalHost, greylist: Greylist, ask: Ask) -> None:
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


@pytest.mark.parametrize("zones", ["zen", "a.example*2", "a.example=127.0.0.2", 5, "a.example " * 9])
def test_invalid_zones_are_rejected(greylist: Greylist, zones: Any) -> None:
    with pytest.raises(Rejected, match="dnsbl takes up to 8 domain names"):
        greylist.configure({"dnsbl": zones})


# --- the cost of DNS


def test_mail_that_passes_anyway_asks_nothing(server: NameServer, host: LocalHost, greylist: Greylist) -> None:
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


def test_the_cache_saves_questions_and_is_bounded(server: NameServer, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "DNS_CACHE_BYTES", 1_000)
    nameservers = Nameservers.of(server.address)
    assert nameservers is not None
    resolver = CachingResolver(nameservers)

    async def ask_all() -> None:
        for name in "abacab":
            await asyncio.gather(resolver.query(name, "A"), resolver.query(name, "A"))

    asyncio.run(ask_all())
    assert server.asked == list("abcb")


def test_a_silent_server_changes_no_verdict_and_is_soon_not_waited_for(
    server: NameServer, greylist: Greylist, caplog: pytest.LogCaptureFixture
) -> None:
    greylist.configure({"clients": "suspicious", "dnsbl": "a.example"})
    greylist.lists.add("allow", "sender-domain", "partner.example")
    server.add("7.2.0.192.a.example", "A", "127.0.0.2")
    server.awake.clear()
    mails = [MAIL, MAIL | {"sender": "a@partner.example"}, MAIL | {"client_name": "unknown"}]
    assert [greylist.check(**mail, deadline=0.05).reason for mail in mails] == ["unsuspicious", "allowed", "new"]
    eventually(lambda: "do not answer" in caplog.text)
    verdicts: SimpleQueue[Any] = SimpleQueue()
    greylist.submit(lambda verdict, _: verdicts.put(verdict), **MAIL, deadline=120)
    assert verdicts.get(timeout=30).reason == "unsuspicious"
    server.awake.set()
    eventually(lambda: greylist.check(**MAIL).action == "defer")


def test_closing_answers_the_checks_that_wait(server: NameServer, greylist: Greylist) -> None:
    server.awake.clear()
    verdicts: list[Any] = []
    for number in range(limits.DNS_LOOKUPS + 1):
        greylist.submit(
            lambda verdict, _: verdicts.append(verdict), **MAIL | {"recipient": f"{number}@example.org"}, deadline=120
        )
    assert len(verdicts) == 1, "the one beyond the limit"
    greylist.close()
    assert [each.reason for each in verdicts] == ["new"] * (limits.DNS_LOOKUPS + 1)


# --- name servers


def test_the_system_resolver_is_not_asked_about_reserved_names_and_clients(
    server: NameServer, host: LocalHost, monkeypatch: pytest.MonkeyPatch
) -> None:
    def read_resolv_conf(resolver: dns.asyncresolver.Resolver, _: str) -> None:
        resolver.nameservers = [dns.nameserver.Do53Nameserver("127.0.0.1", int(server.address.partition(":")[2]))]

    monkeypatch.setattr(dns.asyncresolver.Resolver, "read_resolv_conf", read_resolv_conf)
    server.spf("gmx.com", "include:example.org -all")
    with closing(Greylist(host, nameservers=Nameservers.of("system"))) as greylist:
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


def test_tests_and_their_processes_have_no_name_server() -> None:
    assert Nameservers.of(None) is None
    assert subprocess.check_output([sys.executable, "-Sc", f"import os; print(os.environ['{VARIABLE}'])"]) == b"none\n"


def test_name_servers_are_addresses(monkeypatch: pytest.MonkeyPatch) -> None:
    assert Nameservers.of("::1, [::1]:54 127.0.0.1:55") == Nameservers((("::1", 53), ("::1", 54), ("127.0.0.1", 55)))
    for wrong in ("ns.example", "127.0.0.1:0", "127.0.0.1:70000", "none 127.0.0.1"):
        with pytest.raises(Rejected, match="nameserver"):
            Nameservers.of(wrong)
    monkeypatch.delenv(VARIABLE)
    assert Nameservers.of(None) == Nameservers(())
