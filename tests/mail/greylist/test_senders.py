"""The greylist recognizes senders across networks, in replicated, private and unreplicated mode.

The tests cover pools, changes of the prefix length, known senders and correspondents.
"""

from collections.abc import Iterator
from typing import Any

import pytest

from raftcluster.codec import pack
from raftcluster.errors import Rejected, Unavailable
from raftcluster.internal.machines.feature_gate import FeatureGate
from raftcluster.mail.greylist.findings import Findings
from raftcluster.mail.greylist.lists.machine import ListsMachine
from raftcluster.mail.greylist.machine import aliases, check
from raftcluster.mail.greylist.machine.check import CheckOutcome, Mail
from raftcluster.mail.greylist.machine.machine import GreylistMachine
from raftcluster.mail.greylist.machine.settings import Settings, SettingsRevision, access_line_waits_of, waits_of
from raftcluster.mail.greylist.request import CheckRequest
from tests.support.builders import make_greylist
from tests.support.helpers import eventually
from tests.support.local_host import LocalHost, LocalTables, MemoryRows
from tests.support.parts import backend_of

DELAY, WINDOW, LIFE = waits_of(Settings())
HOUR = 3_600_000
LONG = access_line_waits_of(Settings()).delay
ACCESS_LINE_NAME = "dsl-7.isp.example"
ANNA, BOX = "anna@example.net", "box@example.org"


class ExplainedGreylist:
    """A node whose every check is compared with its explanation."""

    def __init__(self) -> None:
        self.facts, self.rows, machine = LocalTables(["facts"]), MemoryRows(), GreylistMachine()
        self.facts.put("facts", b"enabled", pack(sorted(machine.features.additions)))
        machine.gate = FeatureGate(self.facts, machine.features)
        self.host = LocalHost([machine, ListsMachine()])
        self.tables = self.host.tables["greylist"]
        self.greylist = make_greylist(self.host, self.rows, gate=machine.gate)

    def ask(self, client: str = "192.0.2.7", name: str | None = None, sender: str = ANNA, to: str = BOX) -> str:
        explained = self.greylist.explain(client, sender, to, client_name=name)
        verdict = self.greylist.check(client=client, client_name=name, sender=sender, recipient=to, deadline=60)
        assert verdict.degraded or (explained["action"], explained["rule"]) == (verdict.action, verdict.reason)
        return verdict.reason

    def wait_out(self, *where: Any, **mail: Any) -> None:
        assert self.ask(*where, **mail) == "new"
        self.host.now += DELAY
        assert self.ask(*where, **mail) == "waited"


@pytest.fixture
def site(request: pytest.FixtureRequest) -> Iterator[ExplainedGreylist]:
    made = ExplainedGreylist()
    if changes := getattr(request, "param", None):
        made.greylist.configure(changes)
    yield made
    backend_of(made.greylist).close()
    for table, rows in made.tables.rows.items():
        for key, row in rows.items():
            GreylistMachine().inspect(table, key, row)
    assert not made.greylist.settings().privacy or b"@example" not in made.tables.image()


MODES = pytest.mark.parametrize("site", [{}, {"privacy": True}, {"replicate": False}], indirect=True, ids=str)


def pool(number: int) -> tuple[str, str]:
    return f"198.18.{number}.9", f"mail-{number}.bigmail.example"


def command(mail: Mail) -> bytes:
    current = SettingsRevision(0, {})
    current.has_aliases = True
    findings = Findings(pool=mail.pool, is_repetition=True, is_vouched=mail.spf_pass)
    return CheckRequest("node-1", b"node-1\0\0", current, mail, findings=findings).command


@MODES
def test_retry_from_another_host_of_the_same_provider_is_accepted(site: ExplainedGreylist) -> None:
    assert site.ask(*pool(1)) == "new"
    site.host.now += DELAY - 1
    assert site.ask(*pool(2)) == "early"
    site.host.now += 1
    assert [site.ask(*pool(n)) for n in (3, 4, 1, 2)] == ["waited", "known", "known", "known"]
    assert site.ask("2001:db8::1", "mail-x.bigmail.example") == "known"
    assert site.ask("198.18.5.9", "mail.other.example") == "new"


@MODES
def test_explain_includes_attempts_from_the_senders_other_servers(site: ExplainedGreylist) -> None:
    site.ask(*pool(1))
    first = site.host.now
    site.host.now += DELAY
    client, name = pool(2)
    explanation = site.greylist.explain(client, ANNA, BOX, client_name=name)
    assert (explanation["first_seen_ms"], explanation["last_seen_ms"], explanation["expires_ms"]) == (
        first,
        first,
        first + WINDOW,
    )
    assert [each["deferred"] for each in explanation["seen_by"]] == [1]


@pytest.mark.parametrize("name", ["unknown", "dsl{}.isp.example", "198-18-{}-9.isp.example", "vps{}.cloud.example"])
def test_clients_with_generic_hostnames_are_greylisted_separately(site: ExplainedGreylist, name: str) -> None:
    for number in range(3):
        assert site.ask(f"198.18.{number}.9", name.format(number)) == "new"
        site.host.now += DELAY


@MODES
def test_late_retry_from_a_server_pool_is_treated_as_new_mail(site: ExplainedGreylist) -> None:
    site.ask(*pool(1))
    site.host.now += WINDOW
    assert site.ask(*pool(2)) == "new"
    site.greylist.configure({"pools": False})
    site.host.now += DELAY
    assert site.ask(*pool(3)) == "new"


@MODES
def test_residential_clients_are_greylisted_for_longer(site: ExplainedGreylist) -> None:
    assert site.ask(name=ACCESS_LINE_NAME) == "new"
    explanation = site.greylist.explain("192.0.2.7", ANNA, BOX, client_name=ACCESS_LINE_NAME)
    assert explanation["seconds_left"] == explanation["delay_seconds"] == 1500
    assert "access_line_delay" in explanation["text"]
    site.host.now += LONG - 1
    assert site.ask(name=ACCESS_LINE_NAME) == "early"
    site.host.now += 1
    assert [site.ask(name=ACCESS_LINE_NAME), site.ask(name=ACCESS_LINE_NAME)] == ["waited", "known"]


@pytest.mark.parametrize(
    "name", [None, "unknown", "vps7.cloud.example", "7.static.dsl.isp.example", "smtp.dsl.isp.example", "a.dsl.example"]
)
def test_possible_mail_server_gets_no_extra_greylist_delay(site: ExplainedGreylist, name: str | None) -> None:
    site.wait_out(name=name)


@pytest.mark.parametrize(
    ("site", "seconds"),
    [
        ({"access_line_delay": "1h"}, 3600),
        ({"access_line_delay": 0}, 180),
        ({"delay": "1h"}, 3600),
        ({"delay": 30}, 30),
        ({"window": 600}, 300),
    ],
    indirect=["site"],
)
def test_delay_for_residential_clients_is_configurable(site: ExplainedGreylist, seconds: int) -> None:
    verdict = site.greylist.check(client="192.0.2.7", client_name=ACCESS_LINE_NAME, sender=ANNA, recipient=BOX)
    assert (verdict.reason, verdict.seconds_left) == ("new", seconds)


def test_extra_delay_for_residential_clients_requires_a_feature_flag(site: ExplainedGreylist) -> None:
    site.facts.delete("facts", b"enabled")
    site.wait_out(name=ACCESS_LINE_NAME)
    with pytest.raises(Rejected, match="malformed check"):
        site.host.propose("greylist", command(Mail("192.0.2.7", ACCESS_LINE_NAME, ANNA, BOX, None)))
    site.facts.put("facts", b"enabled", pack([aliases.FEATURE]))
    assert site.ask(name=ACCESS_LINE_NAME) == "known"


def test_resubmitted_check_is_counted_once(site: ExplainedGreylist) -> None:
    for client, passes in ("192.0.2.7", check.DEFERRED), ("198.51.100.7", check.PASSED):
        assert site.ask(client) == "new"
        again = command(Mail(client, None, ANNA, BOX, None, pool="example.net"))
        assert CheckOutcome.unpack(site.host.propose("greylist", again)).passes == passes
        site.host.now += DELAY
    totals = site.greylist.stats()["nodes"]["node-1"]
    assert (totals["deferred"], totals["passed"]) == (1, 1)
    assert site.greylist.explain(client, ANNA, BOX)["seen_by"] == [{"node": "node-1", "deferred": 0, "passed": 1}]


def test_sender_accepted_during_an_outage_is_not_greylisted_again(site: ExplainedGreylist) -> None:
    site.greylist.configure({"on_unavailable": "local"})
    site.ask(*pool(1))
    site.host.failure = Unavailable("no quorum")
    site.host.now += DELAY
    assert site.ask(*pool(2)) == "waited"
    site.host.failure = None
    eventually(lambda: list(site.rows.rows) == [b"greylist-clock"], 60, "all is merged")
    assert (site.ask(*pool(3)), site.ask(*pool(4), to="cc@example.org")) == ("known", "sender")


def test_sender_known_before_an_upgrade_is_accepted_from_its_other_servers(site: ExplainedGreylist) -> None:
    site.facts.delete("facts", b"enabled")
    site.wait_out(*pool(1))
    with pytest.raises(Rejected, match="malformed check"):
        site.host.propose("greylist", command(Mail(*pool(1), ANNA, BOX, None)))
    assert not site.tables.rows["aliases"]
    site.facts.put("facts", b"enabled", pack([aliases.FEATURE]))
    assert [site.ask(*pool(1)), site.ask(*pool(2)), site.ask(*pool(3), to="cc@example.org")] == [
        "known",
        "known",
        "sender",
    ]


@MODES
@pytest.mark.parametrize(("client", "width"), [("192.0.2.7", "network4"), ("2001:db8::7", "network6")])
def test_records_survive_a_change_of_prefix_length(site: ExplainedGreylist, client: str, width: str) -> None:
    site.wait_out(client)
    site.greylist.configure({width: 28})
    site.ask(client, sender="late@example.net")
    site.greylist.configure({width: 16})
    site.host.now += DELAY
    assert (site.ask(client), site.ask(client, sender="late@example.net")) == ("known", "waited")


@MODES
def test_client_stays_allowed_after_a_change_of_prefix_length(site: ExplainedGreylist) -> None:
    site.greylist.configure({"auto_allow": 1})
    site.wait_out()
    site.greylist.configure({"network4": 16})
    assert site.ask(name="mx.example.net", sender="other@example.net") == "client"
    assert site.ask("192.0.3.7", sender="third@example.net") == "new"


@MODES
@pytest.mark.parametrize(
    ("choice", "reasons"), [("address", ["sender", "new"]), ("domain", ["sender", "sender"]), ("none", ["new", "new"])]
)
def test_known_senders_can_be_recognized_by_address_or_domain(
    site: ExplainedGreylist, choice: str, reasons: list[str]
) -> None:
    site.greylist.configure({"known_senders": choice})
    site.wait_out()
    assert [site.ask(to="cc@example.org"), site.ask(sender="bert@example.net")] == reasons
    assert site.ask(to="cc@other.example") == site.ask("203.0.113.7", to="cc@example.org") == "new"


@pytest.mark.parametrize("name", ["unknown", "dsl7.isp.example"])
def test_known_sender_on_a_suspicious_host_is_greylisted_unless_spf_passes(site: ExplainedGreylist, name: str) -> None:
    site.greylist.correspondents.add([(BOX, ANNA)])
    assert site.ask(name=name, to="cc@example.org") == "new"
    site.host.now += LONG
    assert site.ask(name=name, to="cc@example.org") == "waited"
    assert site.ask(name=name) == "new"
    again = command(Mail("192.0.2.7", name, ANNA, BOX, None, pool="example.net"))
    assert CheckOutcome.unpack(site.host.propose("greylist", again)).passes == check.ANSWER


def test_null_sender_never_becomes_a_known_sender(site: ExplainedGreylist) -> None:
    site.wait_out(sender="")
    assert site.ask(sender="", to="cc@example.org") == "new"


@MODES
def test_verp_sender_is_trusted_after_one_successful_retry(site: ExplainedGreylist) -> None:
    sender = "0100018f2a7b3c4{}-000000@service.example".format
    assert site.ask(sender=sender("a")) == "new"
    site.host.now += DELAY
    site.wait_out(sender=sender("b"))
    assert site.ask(sender=sender("c")) == "sender"


@MODES
@pytest.mark.parametrize(
    ("part", "one", "other"),
    [
        ("sender", "prvs=Bert=0812cafe34@example.net", "prvs=bert=0813123456@example.net"),
        (
            "sender",
            "SRS0=abcd=AB=a.org=prvs=1234abcdef=u@fwd.example",
            "SRS0=efgh=AC=a.org=prvs=1235fedcba=u@fwd.example",
        ),
        ("sender", "a@BÜCHER.example", "a@xn--bcher-kva.example"),
        ("to", "a@xn--bcher-kva.example", "a@bücher.example"),
    ],
)
def test_retry_with_an_equivalent_address_is_accepted(site: ExplainedGreylist, part: str, one: str, other: str) -> None:
    site.ask(**{part: one})
    site.host.now += DELAY
    assert site.ask(**{part: other}) == "waited"


@pytest.mark.parametrize("domain", ["bücher.example", "xn--bcher-kva.example"])
def test_records_are_listed_and_forgotten_by_unicode_or_punycode_domain(site: ExplainedGreylist, domain: str) -> None:
    records = site.greylist.records
    for sender in ("a@bücher.example", "a@xn--bcher-kva.example", "b@bücher.example", "b@xn--bcher-kva.example", ANNA):
        site.ask(sender=sender)
        site.host.now += 1
    assert len(records.show(sender=f"a@{domain}")["records"]) == 2
    assert records.forget(client="192.0.2.7", sender=f"a@{domain}", recipient=BOX)["forgotten"] == 2
    assert records.forget(sender_domain=domain)["forgotten"] == 2


@MODES
def test_replies_to_recent_outgoing_mail_bypass_greylisting(site: ExplainedGreylist) -> None:
    assert site.ask() == "new"
    assert site.greylist.correspondents.add([("prvs=1234abcdef=Box+shop@example.org", "Anna@Example.net")]) == 1
    assert (
        site.ask() == site.ask("2001:db8::7", sender=f"prvs=0a1b={ANNA}", to="box+shop@example.org") == "correspondent"
    )
    assert site.ask(to="cc@example.org") == site.ask(sender="bert@example.net") == "new"
    site.host.now += LIFE
    assert site.ask() == "new"


def test_recipients_of_bounces_and_internal_mail_are_not_allowlisted(site: ExplainedGreylist) -> None:
    add = site.greylist.correspondents.add
    assert add([("", ANNA), ("root", ANNA), (BOX, BOX), (BOX, "cc@example.org"), (BOX, "a\0@b"), (BOX, "")]) == 0
    with pytest.raises(Rejected, match="sender, recipient"):
        add([BOX, ANNA])  # type: ignore[list-item]
    site.greylist.configure({"correspondents": False})
    with pytest.raises(Rejected, match="turned off"):
        add([(BOX, ANNA)])


def test_explicitly_greylisted_sender_gets_no_automatic_exemption(site: ExplainedGreylist) -> None:
    site.greylist.lists.add("greylist", "sender", ANNA)
    site.greylist.correspondents.add([(BOX, ANNA)])
    assert site.ask(*pool(1)) == "new"
    site.host.now += DELAY
    assert (site.ask(*pool(2)), site.ask(*pool(2), to="cc@example.org")) == ("waited", "new")


@pytest.mark.parametrize("site", [{}, {"replicate": False}], indirect=True)
@pytest.mark.parametrize("more", [{}, {"client": pool(1)[0], "recipient": BOX}])
def test_deleting_a_sender_revokes_its_automatic_exemptions(site: ExplainedGreylist, more: dict[str, Any]) -> None:
    site.wait_out(*pool(1))
    site.ask(*pool(2))
    site.greylist.correspondents.add([(BOX, ANNA)])
    site.host.now += 1
    site.greylist.records.forget(sender=ANNA, **more)
    site.host.now += 1
    assert site.ask(*pool(1)) == "new"


def test_secondary_keys_expire_with_their_records(site: ExplainedGreylist) -> None:
    site.wait_out(*pool(1))
    site.ask(*pool(1), sender="once@example.net")
    for later, counts in (0, (2, 3)), (WINDOW + 2 * HOUR, (1, 2)), (LIFE, (0, 0)):
        site.host.now += later
        site.host.entry("greylist", [])
        assert (site.greylist.stats()["records"], len(site.tables.rows["aliases"])) == counts


def test_corrupt_check_command_does_not_crash_the_state_machine(site: ExplainedGreylist) -> None:
    whole = command(Mail(*pool(1), ANNA, BOX, None, pool="example.net"))
    damaged = [whole[:end] for end in range(len(whole))] + [whole[:-1] + bytes([last]) for last in range(256)]
    results = LocalHost([GreylistMachine()]).entry("greylist", [*damaged, ["aliases", [[b"", 1]]], ["aliases", 1]])
    assert set(map(type, results)) == {bytes, Rejected}


def test_reply_to_srs_rewritten_mail_is_accepted(site):
    assert site.greylist.correspondents.add([("SRS0=Ab1c=X2=example.org=Box@forward.example", ANNA)]) == 1
    assert site.ask() == "correspondent"
