"""The help desk's routes, at real nodes. tests/long/monitoring adds the browser."""

import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner
from hypothesis import given
from hypothesis import strategies as st

import raftcluster
from raftcluster import Service
from raftcluster.cli.main import main
from raftcluster.errors import OutcomeUnknown, Rejected
from raftcluster.mail.desk import desk, recent
from raftcluster.mail.desk import waiting as waiting_mail
from raftcluster.mail.desk.address_search import AddressSearch
from raftcluster.mail.greylist.machine.record import Record
from raftcluster.mail.greylist.machine.rules import Triplet, key_of
from raftcluster.mail.greylist.records import api as records_api
from raftcluster.mail.quarantine.envelope import Envelope
from tests.support.clusters import Cluster
from tests.support.helpers import eventually, free_ports
from tests.support.parts import backend_of
from tests.support.smtp_server import SmtpServer
from tests.support.web_client import WebClient, hold

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]

CALLS = ("session", "waiting", "held", "headers", "let-through", "release", "attempt")


@pytest.fixture(scope="module")
def smtp() -> Iterator[SmtpServer]:
    with SmtpServer() as server:
        yield server


@pytest.fixture(scope="module")
def lmtp() -> int:
    return free_ports(1)[0]


@pytest.fixture(scope="module")
def service(tmp_path_factory: pytest.TempPathFactory, smtp: SmtpServer, lmtp: int) -> Iterator[Service]:
    path = tmp_path_factory.mktemp("desk")
    raftcluster.init(path, cluster="test", node="mx0", listen=("127.0.0.1", free_ports(1)[0]))
    places = {"web": "127.0.0.1:0", "quarantine": f"127.0.0.1:{lmtp}", "release": f"127.0.0.1:{smtp.port}"}
    with Service(path, policy=None, ready_seconds=60, **places) as service, pytest.MonkeyPatch.context() as patch:
        patch.setattr(recent, "DESK_MEMBER_SECONDS", 30)
        yield service


@pytest.fixture
def web(service: Service) -> WebClient:
    return WebClient(service.node._directory.path)


def check(node: raftcluster.Node, sender: str, recipient: str, client: str = "192.0.2.1") -> str:
    verdict = node.greylist.check(client=client, sender=sender, recipient=recipient, deadline=30)
    assert node.maillog.flush(60)
    return verdict.action


def search_all(web: WebClient, kind: str, address: str) -> list[Any]:
    mails, after = [], ""
    while True:
        part = web.desk(kind, address=address, after=after)
        mails += part["mails"]
        if not (after := part["next"]):
            return list({row["mail"]: row for row in mails}.values()) if kind == "waiting" else mails


def test_desk_token_authorizes_only_desk_routes(service: Service, web: WebClient) -> None:
    command = ["-C", str(service.node._directory.path), "web", "token", "--desk", "ann.lee@example.org"]
    token = CliRunner().invoke(main, command).stdout.strip().split("#token=")[1]
    assert "ann.lee@example.org" in web.get("/desk/session", token, "POST", "{}")[1]
    assert {web.get(path, token)[0] for path in ("/overview", "/metrics", "/report/1d", "/report/7d")} == {403}
    mistyped = token[:-1] + ("0" if token[-1] != "0" else "1")
    others = {web.token: 403, web.control.web_token(metrics=True)["token"]: 403, "": 401, mistyped: 401}
    for other, status in others.items():
        assert {web.get(f"/desk/{call}", other, "POST", "{}")[0] for call in CALLS} == {status}
    assert {web.get(f"/desk/{call}", token)[0] for call in CALLS} == {405}
    for wrong in ({"desk": " "}, {"desk": "a\nb"}, {"desk": "a" * 65}, {"desk": 1}, {"desk": "a", "metrics": True}):
        with pytest.raises(Rejected, match="desk"):
            web.control.web_token(**wrong)


def test_help_desk_rejects_requests_without_a_bearer_token(service: Service, web: WebClient) -> None:
    token = web.control.web_token(desk="ann")["token"]
    [folder] = (service.node._directory.path / "certificates").glob("[0-9]*")
    web.context.load_cert_chain(folder / "node.pem", folder / "node.key")
    headers = {"Origin": "https://other.example", "Cookie": f"token={token}", "Authorization": "Basic YTpi"}
    for method, status in (("POST", 403), ("OPTIONS", 405)):
        with closing(web.connect()) as connection:
            connection.request(method, f"/desk/session?token={token}", "{}", headers)
            answer = connection.getresponse()
            assert (answer.status, answer.getheader("Access-Control-Allow-Origin")) == (status, None)


def test_malformed_requests_are_refused(web: WebClient) -> None:
    token = web.control.web_token(desk="ann")["token"]
    for body in ("", "[]", "[" * 9999, "{}", '{"id": 1, "number": 1}', '{"id": "", "number": 1, "author": "root"}'):
        assert web.get("/desk/release", token, "POST", body)[0] == 422
    assert "three characters" in web.desk("waiting", address=" a ")
    for kind in ("waiting", "held"):
        assert web.desk(kind, address="abc", after="?").startswith("422")
        assert web.desk(kind, address="\ud800@xn--\0")["mails"] == []
    assert web.desk("let-through", key="").startswith("422")


def test_help_desk_can_allowlist_a_deferred_sender(service: Service, web: WebClient) -> None:
    node, mail = service.node, ("Order-4711@xn--bcher-kva.example", "bea@example.org")
    assert [check(node, *mail), check(node, *mail)] == ["defer", "defer"]
    [row] = search_all(web, "waiting", "BEA@")
    for text in (mail[0], "Bücher.example", "Bea Lind <bea@example.org>"):
        assert search_all(web, "waiting", text) == [row]
    assert (row["attempts"], row["state"], search_all(web, "waiting", "192.0.2")) == (2, "", [])
    assert web.desk("let-through", key=row["key"]) == web.desk("let-through", key=row["key"])
    [entry] = [each for each in node.greylist.lists.show()["entries"] if each["pattern"] == row["sender"]]
    assert (entry["effect"], entry["author"], entry["expires_ms"] - entry["added_ms"]) == (
        "allow",
        "Ann Müller",
        86_400_000,
    )
    assert search_all(web, "waiting", "bea@")[0]["state"] == "Sender is let through"
    assert check(node, *mail, client="198.51.100.1") == "pass"


@pytest.mark.parametrize("local", ["a*", "list:news", "smtp:ann"])
def test_help_desk_takes_an_unusual_sender_literally(service: Service, web: WebClient, local: str) -> None:
    node, sender, recipient = service.node, f"{local}@example.net", f"unusual{local.encode().hex()}@example.org"
    assert check(node, sender, recipient) == "defer"
    [row] = search_all(web, "waiting", recipient)
    assert web.desk("let-through", key=row["key"])["state"] == "Sender is let through"
    assert check(node, sender, recipient, client="198.51.100.1") == "pass"
    assert check(node, "ann@example.net", recipient, client="198.51.100.1") == "defer"


@pytest.mark.parametrize("sender", ["", "/.*/", "/.*|@example.net/", "noreply@", "*@example.net", "a@*.example.net"])
def test_help_desk_cannot_allowlist_an_empty_sender_or_a_pattern(service: Service, web: WebClient, sender: str) -> None:
    recipient, revision = f"odd{sender.encode().hex()}@example.org", service.node.greylist.lists.revision()
    check(service.node, sender, recipient)
    [row] = search_all(web, "waiting", recipient)
    assert row["state"] == "Must wait: no ordinary sender address. The mail arrives if its server tries again."
    assert "no ordinary sender" in web.desk("let-through", key=row["key"])
    assert service.node.greylist.lists.revision() == revision


def test_search_omits_mail_that_was_never_deferred(service: Service, web: WebClient) -> None:
    check(service.node, "pool@example.net", "hal@example.org")
    now, triplet = int(time.time() * 1000), Triplet(b"198.51.100.0/24", b"pool@example.net", b"hal@example.org").pack()
    record = Record(now - 9000, now - 9000, now + 3_600_000, True, ((b"mx1", 0, 1),), triplet)
    backend_of(service.node.greylist.records).put([[key_of(triplet), 0, record.pack()]])
    assert [row["network"] for row in search_all(web, "waiting", "hal@")] == ["192.0.2.0/24"]


def test_help_desk_cannot_allow_a_sender_greylisted_by_an_admin(service: Service, web: WebClient) -> None:
    service.node.greylist.lists.add("greylist", "sender", "news@bulk.example")
    check(service.node, "news@bulk.example", "cy@example.org")
    [row] = search_all(web, "waiting", "bulk.example")
    assert "Must wait" in row["state"]
    assert "A rule makes" in web.desk("let-through", key=row["key"])


def test_help_desk_can_find_and_release_quarantined_mail(web: WebClient, smtp: SmtpServer, lmtp: int) -> None:
    hold(lmtp, "eve@spam.example", ["dan@example.org", "fay@example.org"], "<b>Invoice</b> \u202efdp.exe")
    assert [each["number"] for each in search_all(web, "held", "SPAM.example")] == [1, 2]
    [row] = search_all(web, "held", "fay@")
    assert (row["recipient"], row["state"]) == ("fay@example.org", "")
    assert row["subject"] == r"<b>Invoice</b> \u202efdp.exe"
    headers = web.desk("headers", id=row["id"])["text"]
    assert headers.endswith("\nX-Spam: Yes")
    assert "the body" not in headers
    smtp.answers["RCPT"] = "451 later"
    assert "still held. Try again in a few minutes" in web.desk("release", id=row["id"], number=2)
    smtp.answers["RCPT"] = "530 Must issue a STARTTLS command first"
    assert "still held. Trying again will not help" in web.desk("release", id=row["id"], number=2, claims=1)
    smtp.answers.clear()
    question = web.desk("release", id=row["id"], number=2)
    assert question["attempt"] == search_all(web, "held", "fay@")[0]["attempt"]
    assert question["attempt"] == web.desk("attempt", id=row["id"], number=2)["attempt"]
    assert question["attempt"]["caution"].startswith("A release has failed")
    done = web.desk("release", id=row["id"], number=2, **question["confirm"])
    assert "Handed to the mail server for fay@example.org" in done["text"]
    assert "already released" in web.desk("release", id=row["id"], number=2)["text"]
    [session] = smtp.taken
    assert b"RCPT TO:<fay@example.org>" in session.commands
    assert [each["state"] for each in search_all(web, "held", "eve@")] == ["", "Released by Ann Müller"]
    web.control.quarantine.discard(row["id"])
    assert "no longer held" in web.desk("release", id=row["id"], number=1)


def test_uncertain_release_is_shown_and_repeated_only_after_a_confirmation(
    service: Service, web: WebClient, smtp: SmtpServer, lmtp: int
) -> None:
    hold(lmtp, "a@example.net", ["una@example.org"], "Dropped")
    [row] = search_all(web, "held", "una@")
    assert row["attempt"] is None
    before = len(smtp.taken)
    smtp.answers["."] = ""
    with pytest.raises(OutcomeUnknown):
        service.node.quarantine.release(row["id"], 1, author="Kim", claim=3)
    smtp.answers.clear()
    question = eventually(
        lambda: (found := web.desk("release", id=row["id"], number=1)) and "confirm" in found and found
    )
    since = service.node.quarantine.show(row["id"]).recipients[0].since
    assert (question["attempt"]["author"], question["attempt"]["time"]) == ("Kim", since)
    eventually(lambda: "not known whether" in search_all(web, "held", "una@")[0]["attempt"]["caution"])
    assert len(smtp.taken) == before + 1
    assert web.desk("release", id=row["id"], number=1, **question["confirm"])["state"] == "Released by Ann Müller"
    assert search_all(web, "held", "una@")[0]["attempt"] is None


def test_desk_answers_while_the_mail_server_hangs(
    web: WebClient, smtp: SmtpServer, lmtp: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    count = desk.DESK_RELEASES
    hold(lmtp, "a@hang.example", [f"user{n}@example.org" for n in range(count + 1)], "Hangs")
    message_id, before = search_all(web, "held", "hang.example")[0]["id"], len(smtp.taken)
    go = threading.Event()
    monkeypatch.setitem(smtp.before, ".", lambda: go.wait(60))
    with monkeypatch.context() as patch:
        patch.setattr(desk, "DESK_RELEASE_SECONDS", 0)
        for number in range(1, count + 1):
            assert "not certain whether" in web.desk("release", id=message_id, number=number)
    eventually(lambda: all(row["attempt"] for row in search_all(web, "held", "hang.example")[:count]))
    assert "has no result yet" in search_all(web, "held", "hang.example")[0]["attempt"]["caution"]
    assert "Nothing was sent" in web.desk("release", id=message_id, number=count + 1)
    go.set()
    eventually(lambda: sum(row["is_done"] for row in search_all(web, "held", "hang.example")) == count)
    assert len(smtp.taken) == before + count


@pytest.mark.parametrize("fields", [0, 100], ids=["at the top", "behind 90 kB"])
def test_banned_attachment_needs_a_confirmation(web: WebClient, smtp: SmtpServer, lmtp: int, fields: int) -> None:
    mark = f"X-Padding: {'x' * 900}\r\n" * fields + "X-Spam: Yes\r\nX-Amavis-Alert: BANNED, message contains .exe"
    hold(lmtp, "a@example.net", [f"ban{fields}@example.org"], "Program", mark=mark)
    [row] = search_all(web, "held", f"ban{fields}@")
    assert row["banned"] == (fields == 0)
    before = len(smtp.sessions)
    question = web.desk("release", id=row["id"], number=1)
    assert (question, len(smtp.sessions)) == ({"confirm": {"claims": 0, "banned": True}, "attempt": None}, before)
    assert "Handed to" in web.desk("release", id=row["id"], number=1, **question["confirm"])["text"]


def test_quarantine_can_be_searched_by_sender_recipient_or_subject(web: WebClient, lmtp: int) -> None:
    shown = "Supplier Ltd <billing@supplier.example>"
    hold(lmtp, "0a1b2c@bounces.example", ["dora+shop@example.org"], "Your order of May", shown=shown)
    [row] = search_all(web, "held", "billing@supplier.example")
    assert row["from_header"] == shown
    assert row["sender"] == "0a1b2c@bounces.example"
    assert row["why"] == "X-Spam: Yes"
    for typed in (shown, "supplier ltd", "bounces.example", "dora@example.org", "dora+other@example.org"):
        assert search_all(web, "held", typed) == [row]
    assert web.desk("held", subject="ORDER of")["mails"] == [row]
    assert web.desk("held", address="dora@", subject="June")["mails"] == []
    assert row in web.desk("held")["mails"]


def test_desk_search_ignores_word_order(web: WebClient, lmtp: int) -> None:
    hold(
        lmtp,
        "jm@far.example",
        ["ute@example.org", "wim@example.org"],
        "Rechnung für März 4711",
        shown='"Müller, Jörg" <jm@far.example>',
    )
    hold(lmtp, "ty@far.example", ["ute@example.org"], "Rechnung 4712", shown="山田 太郎 <ty@far.example>")
    for typed in ("Jörg Müller", "jörg, MÜLLER"):
        assert [each["sender"] for each in search_all(web, "held", typed)] == ["jm@far.example"] * 2
    for typed in ("山田", "太郎\u3000山田"):
        assert [each["sender"] for each in search_all(web, "held", typed)] == ["ty@far.example"]
    assert [each["recipient"] for each in search_all(web, "held", "wim@ Müller")] == ["wim@example.org"]
    assert search_all(web, "held", "Jörg 山田") == []
    assert len(web.desk("held", subject="4711 Rechnung")["mails"]) == 2
    quarantine = web.control.quarantine
    assert quarantine.search(subject="Rechnung 4711").messages == []
    assert quarantine.search(sender="Jörg Müller").messages == []
    assert len(quarantine.search(subject="März 4711").messages) == 1


def test_search_matches_the_from_header_of_forwarded_mail_and_bounces(web: WebClient, lmtp: int) -> None:
    hold(lmtp, "uli+caf_=uli=example.org@webmail.example", ["uli@example.org"], "", shown="Club <news@club.example>")
    hold(lmtp, "", ["uli@example.org"], "Undelivered", shown="MAILER-DAEMON@relay.example")
    assert len(search_all(web, "held", "news@club.example")) == 1
    assert len(search_all(web, "held", "uli@webmail.example")) == 1
    assert [each["sender"] for each in search_all(web, "held", "mailer-daemon")] == [""]


def test_search_matches_both_the_srs_and_the_original_sender_address(web: WebClient, lmtp: int) -> None:
    rewritten = "SRS0=x+Yz=TQ=srs.example=carl@forwarder.example"
    hold(lmtp, rewritten, ["vic@example.org"], "Forwarded", shown="Carl <private@other.example>")
    for typed in (rewritten, "carl@srs.example"):
        assert [each["sender"] for each in search_all(web, "held", typed)] == [rewritten]


def test_recipient_search_includes_plus_addresses(service: Service, web: WebClient) -> None:
    check(service.node, "shop@example.net", "nora+shop@example.org")
    for typed in ("nora@example.org", "nora+shop@example.org", "nora+shop"):
        assert [each["recipient"] for each in search_all(web, "waiting", typed)] == ["nora+shop@example.org"]
    assert search_all(web, "waiting", "nor@example.org") == []


def test_deferred_mail_is_found_without_its_accents(service: Service, web: WebClient) -> None:
    check(service.node, "jörg@accents.example", "ole@example.org")
    assert [each["logged_sender"] for each in search_all(web, "waiting", "jorg")] == ["jörg@accents.example"]


def test_unicode_subject_is_shown_unchanged(web: WebClient, lmtp: int) -> None:
    subject = "Facture\xa0: 1\u202f200 € 請求書\u3000می\u200cخواهم 👩\u200d💻"
    hold(lmtp, "a@example.net", ["zoe@example.org"], subject)
    assert [each["subject"] for each in search_all(web, "held", "zoe@")] == [subject]


def test_only_an_administrator_can_release_malware(web: WebClient, smtp: SmtpServer, lmtp: int) -> None:
    mark = "X-Virus-Status: Clean\r\nX-Virus-Status: Infected (Test-Signature)"
    hold(lmtp, "a@example.net", ["max@example.org"], "Scan", mark=mark)
    [row] = search_all(web, "held", "max@")
    assert row["malware"] is True
    assert row["why"] == "X-Virus-Status: Infected (Test-Signature)"
    before = len(smtp.sessions)
    assert web.desk("release", id=row["id"], number=1).startswith("422 A filter marked this mail as malware")
    assert len(smtp.sessions) == before
    web.control.quarantine.release(row["id"], 1, malware=True)
    assert b"RCPT TO:<max@example.org>" in smtp.taken[-1].commands


def test_held_mail_with_several_recipients_is_paginated_without_duplicates(
    web: WebClient, lmtp: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    for n in range(3):
        hold(lmtp, "round@letter.example", ["a@example.org", "b@example.org"], f"To all, part {n}")
    monkeypatch.setattr(desk, "DESK_ROWS", 2)
    assert len(web.desk("held", address="letter.example")["mails"]) == 2
    mails = [each["mail"] for each in search_all(web, "held", "letter.example")]
    assert len(mails) == len(set(mails)) == 6


def test_search_results_are_paginated(service: Service, web: WebClient, monkeypatch: pytest.MonkeyPatch) -> None:
    for n in range(6):
        check(service.node, "many@example.net", f"user{n}@example.org")
    monkeypatch.setattr(records_api, "LOOK_ROWS", 2)
    for limit in ("DESK_SEARCH_SECONDS", "DESK_ROWS"):
        with monkeypatch.context() as patch:
            patch.setattr(desk, limit, 0)
            part = web.desk("waiting", address="many@")
            assert part["next"]
            assert len({each["recipient"] for each in search_all(web, "waiting", "many@")}) == 6


def test_quarantined_mail_is_listed_newest_first(service: Service, web: WebClient) -> None:
    envelope, ids = Envelope("old@example.net"), []
    envelope.rcpt("ida@example.org", orcpt="rfc822;sales+2Bnorth@example.org")
    for hours in (-5, 0, 1.5, 30, 700, 400_000):
        ids.append(f"{int((time.time() - hours * 3600) * 1000):012x}".ljust(32, "1"))
        backend_of(service.node.quarantine).capture(envelope, bytes(32), 1, "none", "", None, ids[-1], 30)
    rows = search_all(web, "held", "sales+north")
    assert [each["id"] for each in rows] == ids
    assert rows[0]["original"] == "sales+north@example.org"


def test_slow_search_does_not_block_greylist_checks(
    service: Service, web: WebClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    records, go, reads = service.node.greylist.records, threading.Event(), []
    page = backend_of(records).page
    monkeypatch.setattr(
        backend_of(records), "page", lambda **named: (reads.append(named), go.wait(60), page(**named))[-1]
    )
    monkeypatch.setattr(desk, "DESK_REQUESTS", 2)
    with ThreadPoolExecutor() as pool:
        searches = [pool.submit(web.desk, "waiting", address="abc") for _ in range(3)]
        [refused] = eventually(lambda: reads and [each.result() for each in searches if each.done()])
        assert refused.startswith("503 The help desk is busy")
        assert len(reads) == 1
        assert check(service.node, "meanwhile@example.net", "gus@example.org") == "defer"
        go.set()
    assert sum(isinstance(each.result(), dict) for each in searches) == 2


@pytest.mark.nightly
def test_desk_explains_why_a_search_or_action_is_unavailable(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with Cluster(tmp_path, 2) as cluster:
        cluster.stop(0)
        with Service(cluster.path(0), policy=None, web="127.0.0.1:0", ready_seconds=60) as first:
            web = WebClient(cluster.path(0))
            check(cluster.nodes[1], "a@example.net", "b@example.org")
            [row] = eventually(lambda: search_all(web, "waiting", "a@example.net"))
            first.node.greylist.configure({"privacy": True}, deadline=30)
            assert "the setting privacy is on" in web.desk("waiting", address="a@example.net")
            first.node.greylist.configure({"privacy": False, "on_unavailable": "local"}, deadline=30)
            cluster.stop(1)
            monkeypatch.setattr(desk, "DESK_CHANGE_SECONDS", 0.2)
            monkeypatch.setattr(waiting_mail, "DESK_CHANGE_SECONDS", 0.2)
            eventually(lambda: "cut off" in web.desk("waiting", address="a@example.net")["warning"])
            assert web.desk("let-through", key=row["key"]).startswith("503 Too few mail servers")
            first.node.greylist.check(client="192.0.2.1", sender="alone@else.example", recipient="c@example.org")
            [row] = eventually(lambda: search_all(web, "waiting", "alone@"))
            assert (row["outcome"], row["state"]) == ("Waiting", "")
            assert "Nothing can be let through" in web.desk("waiting", address="alone@")["warning"]
            assert web.desk("let-through", key=row["key"]).startswith("503 Too few mail servers")


TEXTS = st.lists(st.sampled_from(["a", "SS", "ß", "Ü", "ü", "+x", "@", ".", "(", "\\xff", "\udcff"]), max_size=4).map(
    "".join
)


@given(TEXTS, TEXTS.filter(bool), TEXTS, st.sampled_from([str, str.upper, str.casefold]), st.integers(1, 3))
def test_search_prefilter_has_no_false_negatives(before, text, after, spelling, nodes):
    packed = Triplet(b"192.0.2.0/24", b"", (before + text + after).encode(errors="surrogateescape")).pack()
    rows = [(b"key", Record(0, 0, 0, False, ((b"node", 1, 0),) * nodes, packed).pack())]
    search = AddressSearch(spelling(text))
    assert not search.matches(b"key", packed) or search.candidates(rows) == rows
