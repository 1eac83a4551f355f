"""Two-node scenarios for the help desk, members and training. "Desk allow" is the desk's `let-through` call."""

from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from raftcluster import Mail
from raftcluster.errors import Rejected, Unavailable
from raftcluster.mail.desk.log_reference import LogReference
from raftcluster.mail.greylist.machine.rules import Triplet, key_of
from raftcluster.mail.maillog import api as maillog_api
from raftcluster.mail.maillog.entry import MailLogEntry
from raftcluster.testing import Cluster
from tests.mail.weeks.desk_site import (
    DAY,
    HOUR,
    MEMBER,
    SPF_RESULTS,
    Attempt,
    DeskSite,
    open_site,
    pretend_member_address,
)
from tests.support.helpers import eventually

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]

MAIL = Attempt("198.18.1.7", "mail.one.com", "boss@spf-none.example", "ann@site.example")
BOT = {"client": "203.0.113.9", "name": "unknown"}


@pytest.fixture(scope="module")
def shared_site() -> Iterator[DeskSite]:
    with open_site() as site:
        yield site


@pytest.fixture
def site(shared_site: DeskSite) -> DeskSite:
    shared_site.reset()
    return shared_site


def defer_and_allow(site: DeskSite, attempt: Attempt) -> str:
    assert site.send(attempt) == "defer"
    [row] = site.search(attempt.recipient, at=1)
    site.desk("let-through", at=1, key=row["key"])
    site.advance(10)
    return row["key"]


@pytest.mark.parametrize(
    "retry",
    [MAIL, MAIL._replace(client="198.18.2.7", name="mail.two.com"), MAIL._replace(recipient="bob@other.example")],
)
def test_sender_approved_by_the_help_desk_is_still_accepted_a_week_later(site: DeskSite, retry: Attempt) -> None:
    defer_and_allow(site, MAIL)
    assert site.send(retry) == "pass"
    site.advance(7 * DAY)
    assert site.send(retry, at=1) == "pass"
    assert site.send(retry._replace(recipient=f"new.{retry.recipient}")) == "pass"


def test_retry_after_help_desk_approval_counts_as_a_greylist_pass(site: DeskSite) -> None:
    defer_and_allow(site, MAIL)
    site.send(MAIL)
    assert site.explain(MAIL)["client"]["passes"] == 1


def test_approving_a_sender_does_not_permanently_exempt_spoofed_mail(site: DeskSite) -> None:
    defer_and_allow(site, MAIL)
    site.send(MAIL._replace(**BOT))
    site.advance(DAY + HOUR)
    assert site.explain(MAIL._replace(**BOT))["rule"] == "new"


@pytest.mark.parametrize("retry", [MAIL, MAIL._replace(client="198.18.2.7", name="unknown")])
def test_help_desk_shows_when_approved_mail_has_passed_greylisting(site: DeskSite, retry: Attempt) -> None:
    key = defer_and_allow(site, MAIL)
    assert [row["passed"] for row in site.search("boss@")] == [0]
    site.advance(HOUR)
    site.send(retry)
    assert [row["passed"] for row in site.search("boss@", at=1)] == [pytest.approx(site.now(), abs=60_000)]
    with pytest.raises(Rejected, match="no longer waiting"):
        site.desk("let-through", key=key)
    site.advance(3 * DAY)
    site.send(MAIL)
    [row] = site.search("boss@")
    assert row["time"] < site.now() - 2 * DAY * 1000


def test_help_desk_search_omits_mail_received_in_training_mode(site: DeskSite) -> None:
    site.greylist.configure({"training": True})
    site.send(MAIL)
    site.advance(10)
    site.greylist.configure({"training": False})
    assert site.search("boss@", at=1) == []


@pytest.mark.parametrize("is_allowed_already", [False, True])
def test_approved_mail_is_accepted_despite_an_spf_softfail(site: DeskSite, is_allowed_already: bool) -> None:
    mail = MAIL._replace(sender="boss@spf-softfail.example")
    if is_allowed_already:
        site.greylist.lists.add("allow", "sender", mail.sender)
    defer_and_allow(site, mail)
    # Weeks pass between the tests, so the cluster may be renewing its certificates meanwhile.
    latest = next(change for change in site.cluster[1].audit() if change.log != "cluster")
    assert latest.author == "carla"
    assert site.send(mail._replace(**BOT)) == "defer"
    assert site.send(mail._replace(client="203.0.114.9", name="mail.forger.com")) == "defer"
    assert site.send(mail) == "pass"


def test_approved_sender_is_accepted_with_a_new_bounce_address(site: DeskSite) -> None:
    first, second = (
        MAIL._replace(sender=f"0100018f2a7b3c4{letter}-1a2b3c4d-1234-4abc-9def-0123456789ab-000000@spf-none.example")
        for letter in "de"
    )
    defer_and_allow(site, first)
    assert site.send(second._replace(**BOT)) == "defer"
    assert site.send(MAIL) == "defer"
    assert site.greylist.lists.test(second.client, second.sender, second.recipient)["entries"][0]["decides"]
    assert site.send(second._replace(client="198.18.2.7")) == "pass"


def test_cluster_member_is_exempt_unless_explicitly_greylisted(site: DeskSite) -> None:
    mail = {"client": MEMBER, "sender": MAIL.sender, "recipient": MAIL.recipient}
    assert site.greylist.explain(**mail)["rule"] == "member"
    assert site.greylist.check(**mail).reason == "member"
    assert site.greylist.check_many([Mail(**mail)])[0].reason == "member"
    assert site.cluster.worker(0).greylist.check(**mail).reason == "member"
    site.greylist.lists.add("greylist", "client", MEMBER)
    assert site.send(MAIL._replace(client=MEMBER)) == "defer"


def test_mail_from_an_arbiter_node_is_greylisted(monkeypatch: pytest.MonkeyPatch) -> None:
    pretend_member_address(monkeypatch)
    with Cluster(2, replay=False) as cluster:

        def rule() -> str:
            cluster.advance(1)  # Each such change of the cluster's tables makes the nodes look at the members.
            return cluster[0].greylist.explain(MEMBER, MAIL.sender, MAIL.recipient)["rule"]

        eventually(lambda: rule() == "member")
        cluster.stop(1)
        cluster.start(1, arbiter=True)
        eventually(lambda: rule() == "new")


@pytest.mark.parametrize("second", [MAIL, MAIL._replace(client="198.18.2.7")])
def test_training_mode_learns_senders_seen_twice_in_a_week(site: DeskSite, second: Attempt) -> None:
    site.greylist.configure({"training": True})
    site.send(MAIL)
    site.send(MAIL._replace(**BOT))
    for _ in range(7):
        site.advance(DAY)
        site.cluster[0].propose("greylist", ["sweep"])  # Expiry works with each entry of the log.
    assert site.explain(second)["rule"] == "waited"
    site.send(second, at=1)
    site.greylist.configure({"training": False})
    assert site.send(MAIL._replace(**BOT)) == "defer"
    site.advance(7 * DAY)
    assert site.send(MAIL) == "pass"


def test_deleted_record_stays_deleted_in_training_mode(site: DeskSite) -> None:
    site.greylist.configure({"training": True})
    site.send(MAIL)
    site.greylist.records.forget(client=MAIL.client, sender=MAIL.sender, recipient=MAIL.recipient)
    site.advance(HOUR)
    assert site.explain(MAIL)["rule"] == "new"


@pytest.mark.parametrize("reason", ["client", "correspondent", "allowed"])
def test_help_desk_shows_that_a_retry_from_an_exempt_server_was_accepted(site: DeskSite, reason: str) -> None:
    retry = MAIL._replace(client="198.18.2.7")
    other_mail = retry._replace(sender="other@spf-none.example")
    site.greylist.configure({"auto_allow": 1})
    site.send(other_mail)
    site.advance(HOUR)
    assert site.send(MAIL) == "defer"
    if reason == "client":
        site.send(other_mail)
    elif reason == "correspondent":
        site.greylist.correspondents.add([(MAIL.recipient, MAIL.sender)])
    else:
        site.greylist.lists.add("allow", "client", retry.client)
    assert site.explain(retry, at=1)["rule"] == reason
    site.send(retry, at=1)
    assert [bool(row["passed"]) for row in site.search("boss@")] == [True]


@pytest.mark.parametrize(
    ("kind", "pattern", "answer"),
    [
        ("client-name", "one.com", "defer"),
        ("client", "198.18.2.7", "pass"),
        ("client-name", "two.com", "pass"),
    ],
)
def test_only_greylisting_the_client_overrides_help_desk_approval(site: DeskSite, kind, pattern, answer) -> None:
    site.greylist.lists.add("greylist", kind, pattern)
    defer_and_allow(site, MAIL)
    assert site.send(MAIL) == answer
    site.advance(7 * DAY)
    assert site.send(MAIL) == answer


def test_help_desk_cannot_approve_mail_from_an_explicitly_greylisted_client(site: DeskSite) -> None:
    site.greylist.lists.add("greylist", "client", MAIL.client)
    with pytest.raises(Rejected, match="A rule makes this mail wait"):
        defer_and_allow(site, MAIL)


def test_approved_mail_is_accepted_with_replication_disabled(site: DeskSite) -> None:
    site.greylist.configure({"replicate": False})
    defer_and_allow(site, MAIL)
    assert site.send(MAIL) == "pass"
    site.greylist.configure({"replicate": None})


def outcomes(site: DeskSite) -> list[str]:
    return [row["outcome"] for row in site.search("boss@")]


@contextmanager
def without_log(site: DeskSite, at: int) -> Iterator[None]:
    site.cluster[at].config.local.set("local/maillog/enabled", False)
    try:
        yield
    finally:
        site.cluster[at].config.local.set("local/maillog/enabled", True)


@pytest.mark.parametrize("is_allowed_already", [False, True])
def test_help_desk_can_approve_mail_after_its_greylist_entry_expires(site: DeskSite, is_allowed_already: bool) -> None:
    mail = MAIL._replace(sender="boss@spf-softfail.example")
    if is_allowed_already:
        site.greylist.lists.add("allow", "sender", mail.sender)
    site.send(mail)
    site.advance(3 * HOUR)
    assert outcomes(site) == ["Waiting"]
    site.advance(3 * DAY)
    [row] = site.search("boss@", at=0)
    assert (row["outcome"], row["state"]) == ("No retry is known", "")
    assert site.desk("let-through", at=1, key=row["key"])["text"].endswith("Have the mail sent again.")
    assert outcomes(site) == ["No retry is known"]
    assert site.send(mail._replace(**BOT)) == "defer"
    site.advance(2 * DAY)
    assert site.send(mail) == "pass"


@pytest.mark.parametrize("days_before_click", [0, 3])
@pytest.mark.parametrize(
    ("sender", "name"), [("boss@spf-none.example", "mail.one.com"), ("boss@spf-pass.example", "unknown")]
)
def test_approved_sender_can_retry_from_a_different_server(
    site: DeskSite, sender: str, name: str, days_before_click: int
) -> None:
    mail = MAIL._replace(client="198.18.11.7", name=name, sender=sender)
    assert site.send(mail) == "defer"
    site.advance(10 + days_before_click * DAY)
    [row] = site.search("boss@", at=0)
    site.desk("let-through", at=1, key=row["key"])
    site.advance(3 * DAY)
    assert site.send(mail._replace(**BOT)) == "defer"
    assert site.send(mail._replace(client="198.18.10.7")) == "pass"


def test_repeated_help_desk_approval_is_not_shown_as_a_delivery_attempt(site: DeskSite) -> None:
    defer_and_allow(site, MAIL)
    site.advance(3 * DAY)
    [before] = site.search("boss@", at=0)
    site.desk("let-through", key=before["key"])
    assert [row["history"] for row in site.search("boss@", at=0)] == [before["history"]]


def test_privacy_mode_hides_the_client_from_the_help_desk(site: DeskSite) -> None:
    site.send(MAIL)
    site.advance(HOUR)
    site.greylist.configure({"privacy": True})
    site.advance(HOUR)
    assert site.send(MAIL._replace(client="198.18.1.9")) == "pass"
    site.advance(HOUR)
    site.greylist.configure({"privacy": False})
    [row] = site.search("boss@")
    assert row["passed"]
    assert [(each["client"], each["client_name"]) for each in row["history"]] == [(MAIL.client, MAIL.name), ("", "")]


def test_help_desk_approval_with_a_forged_key_is_rejected(site: DeskSite) -> None:
    def logged(mail: Attempt) -> LogReference:
        site.advance(10)
        site.send(mail)
        site.advance(10)
        node = site.cluster[0]
        assert node.maillog.flush(60)
        return LogReference(node.name, list(node.maillog.read())[-1].sequence, mail.recipient)

    def click(mail: Attempt, reference: LogReference) -> None:
        triplet = Triplet.of(site.greylist.settings(), mail.client, mail.sender, mail.recipient)
        site.desk("let-through", key=(key_of(triplet.pack()) + reference.pack()).hex())

    exempt = MAIL._replace(recipient="postmaster@site.example")
    private = MAIL._replace(sender="private@spf-none.example")
    deferral = logged(MAIL)
    site.advance(3 * DAY)
    site.greylist.configure({"privacy": True})
    with pytest.raises(Rejected, match="no longer waiting"):
        click(MAIL, deferral)
    private_deferral = logged(private)
    site.greylist.configure({"privacy": False})
    revision = site.greylist.lists.revision()
    for mail, reference in [
        (exempt, logged(exempt)),
        (private, private_deferral),
        (private, deferral),
        (MAIL._replace(**BOT), deferral),
        (MAIL, deferral._replace(sequence=2**70)),
        (MAIL, deferral._replace(sequence=2**40)),
        (MAIL, deferral._replace(addresses="\ud800")),
    ]:
        with pytest.raises(Rejected, match="no longer waiting"):
            click(mail, reference)
    with pytest.raises(Unavailable, match="log of gone cannot be read"):
        click(MAIL, deferral._replace(host="gone"))
    assert site.greylist.lists.revision() == revision
    click(MAIL, deferral)
    assert site.send(MAIL) == "pass"


@pytest.mark.parametrize("name", ["unknown", "dsl-7-11-13.dynamic.carrier.com"])
def test_help_desk_search_does_not_mix_up_spoofed_and_genuine_mail(site: DeskSite, name: str) -> None:
    site.greylist.configure({"training": True})
    site.send(MAIL)
    site.advance(HOUR)
    site.greylist.configure({"training": False})
    assert site.send(MAIL._replace(client=BOT["client"], name=name)) == "defer"
    site.advance(5 * HOUR)
    assert [site.send(MAIL), site.send(MAIL)] == ["pass", "pass"]
    [row] = site.search("boss@")
    assert (row["passed"], row["advice"], row["client_kind"]) == (0, "", "bot")
    assert [(each["client"], each["client_name"]) for each in row["history"]] == [(BOT["client"], name)]


@pytest.mark.parametrize("result", SPF_RESULTS)
def test_spf_result_is_logged_and_shown(site: DeskSite, result: str) -> None:
    mail = MAIL._replace(name="unknown", sender=f"boss@spf-{result}.example")
    for at in (0, 1, 0):
        assert site.send(mail, at) == "defer"
    site.advance(HOUR)
    assert site.send(mail) == "pass"
    [row] = site.search("boss@")
    assert row["client_kind"] == ("unknown" if result == "pass" else "bot")
    assert row["spf"] == result
    assert [each["spf"] for each in row["history"]] == [result, result, result, ""]
    *_, entry = site.cluster[1].maillog.read()
    assert entry.record()["spf"] == result
    assert MailLogEntry(**entry.record()).spf == result
    assert repr(entry).startswith("MailLogEntry(")
    assert len(entry) == 18, "released programs unpack entries"


@pytest.mark.parametrize("pause", [10, 3 * DAY], ids=["record", "only logged"])
@pytest.mark.parametrize("is_forger_last", [False, True])
def test_row_and_its_button_are_for_the_client_that_passes_spf(
    site: DeskSite, is_forger_last: bool, pause: int
) -> None:
    real = MAIL._replace(name="unknown", sender="boss@spf-pass.example")
    forged = real._replace(**BOT)
    for attempt in (real, forged) if is_forger_last else (forged, real):
        assert site.send(attempt) == "defer"
    site.advance(pause)
    [row] = site.search("boss@")
    assert (row["client_kind"], row["spf"], row["network"]) == ("unknown", "pass", "198.18.1.0/24")
    assert {each["spf"] for each in row["history"]} == {"pass", "fail"}

    site.desk("let-through", key=row["key"])
    assert [row["state"] for row in site.search("boss@")] == ["Sender is let through"]
    assert (site.send(forged), site.send(real)) == ("defer", "pass")


def test_search_shows_an_spf_failure_from_an_earlier_attempt(site: DeskSite) -> None:
    mail = MAIL._replace(sender="boss@spf-fail.example")
    site.send(mail)
    site.greylist.configure({"spf": "off"})
    site.send(mail)
    site.advance(5 * HOUR)
    [row] = site.search("boss@")
    assert [each["spf"] for each in row["history"]] == ["fail", ""]
    assert row["spf"] == "fail"
    assert "let it through" not in row["advice"]


def test_spf_result_is_logged_when_helo_is_a_bytearray(site: DeskSite) -> None:
    mail = {"client": MAIL.client, "sender": "boss@spf-fail.example", "recipient": MAIL.recipient}
    assert site.greylist.check(**mail, helo=bytearray(b"mail.one.com")).reason == "new"
    assert [row["spf"] for row in site.search("boss@")] == ["fail"]


def test_search_finds_addresses_containing_digits_or_a_plus_tag(site: DeskSite) -> None:
    for user, typed in [("Kim_1984", "kim_1984"), ("order-48299", "48299"), ("li+shop7", "+shop7")]:
        sender = f"{user}@spf-none.example"
        site.send(MAIL._replace(sender=sender), 1)
        assert [row["logged_sender"] for row in site.search(typed)] == [sender]
    assert site.search("kim_1985") == []


def test_help_desk_shows_the_delivery_history_of_old_mail(site: DeskSite) -> None:
    for at in (0, 1, 0):
        site.send(MAIL, at)
        site.advance(HOUR)
    site.advance(5 * DAY)
    [row] = site.search("boss@", at=0)
    first, second = (node.name for node in site.cluster)
    assert [(each["host"], each["answer"]) for each in row["history"]] == [(first, "Deferred"), (second, "Passed")]
    oldest = {node.name: int(1000 * next(iter(node.maillog.read())).time) for node in site.cluster}
    assert site.desk("waiting", address="nobody@")["searched"] == oldest


def test_mail_with_no_logged_retry_is_not_reported_as_lost(site: DeskSite) -> None:
    """To the desk, a retry that Postfix accepted while its node was stopped looks the same as no retry."""
    site.send(MAIL)
    site.advance(5 * HOUR)
    [row] = site.search("boss@")
    assert row["outcome"] == "No retry is known"
    assert "If the mail has not arrived" in row["advice"]


def test_help_desk_shows_retries_that_are_missing_from_the_mail_log(site: DeskSite) -> None:
    site.send(MAIL)
    with without_log(site, 1):
        site.advance(30)
        assert site.send(MAIL, at=1) == "defer"
        [row] = site.search("boss@")
        assert [each["host"] for each in row["history"]] == [site.cluster[0].name, ""]
        for _ in range(2):
            site.advance(HOUR)
            assert site.send(MAIL, at=1) == "pass"
        [row] = site.search("boss@")
        assert 0 < row["passed"] <= site.now() - HOUR * 1000


def test_search_result_lists_the_first_and_latest_of_many_delivery_attempts(site: DeskSite) -> None:
    for number in range(25):
        site.send(MAIL._replace(client=f"198.18.1.{number}"))
    [row] = site.search("boss@")
    assert [each["client"] for each in row["history"]] == [f"198.18.1.{number}" for number in (0, *range(6, 25))]
    assert (row["attempts"], row["omitted"]) == (25, 5)


def test_help_desk_suggests_resending_after_a_late_approval(site: DeskSite) -> None:
    site.send(MAIL)
    site.advance(30 * HOUR)
    [row] = site.search("boss@")
    assert row["outcome"] == "No retry is known"
    assert site.desk("let-through", key=row["key"])["text"].endswith("Have the mail sent again.")
    assert site.send(MAIL) == "pass"


def test_help_desk_warns_that_mail_may_be_refused_after_passing_greylisting(site: DeskSite) -> None:
    site.send(MAIL)
    site.advance(HOUR)
    site.send(MAIL, at=1)
    [row] = site.search("boss@")
    assert row["state"] == "Passed greylisting"
    assert "may still have refused it" in row["advice"]


def test_retry_from_another_network_does_not_mark_deferred_mail_as_passed(site: DeskSite) -> None:
    for pause in (HOUR, 3 * DAY):
        site.send(MAIL)
        site.advance(pause)
    assert site.send(MAIL._replace(client="198.18.2.7", name="mail.two.com")) == "defer"
    site.advance(60)
    assert site.send(MAIL, at=1) == "pass"
    row, earlier = site.search("boss@")
    assert earlier["passed"] < row["time"], "the pass of the mail that never waited stays hidden"
    assert (row["network"], row["outcome"], row["state"]) == ("198.18.2.0/24", "Waiting", "")
    site.advance(5 * HOUR)
    assert outcomes(site) == ["No retry is known", "Passed greylisting"]


@pytest.mark.parametrize("effect", ["opt-out", "allow"])
@pytest.mark.parametrize(
    ("client", "name", "outcome"),
    [
        ("203.0.113.9", "unknown", "Waiting"),
        ("203.0.113.9", "dsl-9-11-13.dynamic.carrier.com", "Waiting"),
        ("198.18.2.7", "unknown", "Passed greylisting"),  # SPF lists this client.
        ("203.0.113.9", "backup-mx.example.com", "Passed greylisting"),
    ],
)
def test_exempt_mail_ends_the_wait_of_its_sender_unless_a_bot_has_forged_it(
    site: DeskSite, effect: str, client: str, name: str, outcome: str
) -> None:
    mail = MAIL._replace(sender="boss@spf-pass.example")
    assert site.send(mail) == "defer"
    site.greylist.lists.add(effect, "recipient", mail.recipient)
    site.advance(HOUR)
    with without_log(site, 0):  # Only the record can then tell the help desk about the pass.
        assert site.send(mail._replace(client=client, name=name)) == "pass"
    assert outcomes(site) == [outcome]


@pytest.mark.parametrize("has_opted_out", [False, True])
@pytest.mark.parametrize(
    ("effect", "kind", "pattern", "outcome"),
    [
        ("allow", "client", "203.0.113.9", "Passed greylisting"),
        ("allow", "client-name", "dynamic.carrier.com", "Passed greylisting"),
        ("greylist", "client", "203.0.113.9", "Waiting"),
    ],
)
def test_retry_through_an_allowed_relay_ends_the_wait_although_spf_does_not_list_it(
    site: DeskSite, has_opted_out: bool, effect: str, kind: str, pattern: str, outcome: str
) -> None:
    mail = MAIL._replace(sender="boss@spf-pass.example")
    assert site.send(mail) == "defer"
    site.greylist.lists.add(effect, kind, pattern)
    if has_opted_out:
        site.greylist.lists.add("opt-out", "recipient", mail.recipient)
    site.advance(HOUR)
    with without_log(site, 0):
        site.send(mail._replace(client="203.0.113.9", name="dsl-9-11-13.dynamic.carrier.com"))
    assert set(outcomes(site)) == {outcome}


@pytest.mark.parametrize("has_opted_out", [False, True])
@pytest.mark.parametrize(
    ("client", "name"), [(MEMBER, "unknown"), ("203.0.113.9", "a3-9-11-13.amazonses.com")], ids=["member", "provider"]
)
def test_retry_through_a_member_or_a_provider_ends_the_wait_although_spf_does_not_list_it(
    site: DeskSite, has_opted_out: bool, client: str, name: str
) -> None:
    mail = MAIL._replace(sender="boss@spf-pass.example")
    assert site.send(mail) == "defer"
    if has_opted_out:
        site.greylist.lists.add("opt-out", "recipient", mail.recipient)
    site.advance(HOUR)
    with without_log(site, 0):
        assert site.send(mail._replace(client=client, name=name)) == "pass"
    assert outcomes(site) == ["Passed greylisting"]


@pytest.mark.parametrize("has_opted_out", [False, True])
@pytest.mark.parametrize("prefix_length", [24, 22])
def test_retry_from_an_auto_allowed_client_ends_the_wait_although_spf_does_not_list_it(
    site: DeskSite, has_opted_out: bool, prefix_length: int
) -> None:
    site.greylist.configure({"auto_allow": 1})
    earlier = Attempt(**BOT, sender="news@spf-none.example", recipient="bob@other.example")
    assert site.send(earlier) == "defer"
    site.advance(HOUR)
    assert site.send(earlier) == "pass"
    eventually(lambda: site.send(earlier._replace(recipient="eve@third.example")) == "pass")
    site.greylist.configure({"network4": prefix_length})
    mail = MAIL._replace(sender="boss@spf-pass.example")
    assert site.send(mail) == "defer"
    if has_opted_out:
        site.greylist.lists.add("opt-out", "recipient", mail.recipient)
    site.advance(HOUR)
    with without_log(site, 0):
        assert site.send(mail._replace(**BOT)) == "pass"
    assert outcomes(site) == ["Passed greylisting"]


def test_check_for_a_forged_sender_asks_no_blocklist(site: DeskSite) -> None:
    mail = MAIL._replace(sender="boss@spf-pass.example")
    assert site.send(mail) == "defer"
    site.greylist.configure({"dnsbl": "blocked.example"})
    site.greylist.lists.add("opt-out", "recipient", mail.recipient)
    site.advance(HOUR)
    with without_log(site, 0):
        assert site.send(mail._replace(**BOT)) == "pass"
    assert outcomes(site) == ["Waiting"]
    assert "9.113.0.203.blocked.example" not in site.name_server.asked


def test_help_desk_shows_mail_deferred_after_training_mode_ends(site: DeskSite) -> None:
    site.greylist.configure({"training": True})
    site.send(MAIL)
    site.advance(10)
    site.greylist.configure({"training": False})
    assert site.send(MAIL) == "defer"
    site.advance(HOUR)
    site.send(MAIL)
    assert outcomes(site) == ["Passed greylisting"]


@pytest.mark.parametrize("first_at", [0, 1])
@pytest.mark.parametrize("retry", [MAIL, MAIL._replace(client="198.18.2.7")])
def test_mail_status_is_updated_even_if_the_retry_was_not_logged(site: DeskSite, retry: Attempt, first_at: int) -> None:
    with without_log(site, 1):
        site.send(MAIL, at=first_at)
        assert outcomes(site) == ["Waiting"]
        site.advance(5 * HOUR)
        assert outcomes(site) == ["No retry is known"]
        assert site.send(retry, at=1) == "pass"
        is_deferral_left = first_at == 0 or retry != MAIL  # In a log, or as the record of the first network.
        assert outcomes(site) == (["Passed greylisting"] if is_deferral_left else [])


@pytest.mark.parametrize("skew", [-600, 600])
def test_clock_skew_does_not_duplicate_search_results(
    site: DeskSite, skew: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    clock = maillog_api.time.time
    monkeypatch.setattr(maillog_api.time, "time", lambda: clock() + skew)
    site.send(MAIL)
    assert [(row["attempts"], row["state"]) for row in site.search("boss@")] == [(1, "")]
