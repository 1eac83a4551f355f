"""`check_many`, `acheck_many`, `submit_many`, and the automatic batching of single checks."""

import asyncio
import sys
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any

import pytest

from raftcluster import Mail, Rejected, Unavailable, Verdict
from raftcluster.internal.host import BatchCompletion, Gathering
from raftcluster.mail.greylist.api import Greylist
from raftcluster.mail.greylist.dns.nameservers import Nameservers
from raftcluster.mail.greylist.lists.machine import ListsMachine
from raftcluster.mail.greylist.local.decisions import GROUP
from raftcluster.mail.greylist.machine.machine import GreylistMachine
from raftcluster.mail.greylist.machine.settings import Settings, waits_of
from tests.support.builders import make_greylist
from tests.support.helpers import eventually
from tests.support.local_host import LocalHost, MemoryRows
from tests.support.parts import backend_of, closing_part

DELAY = waits_of(Settings()).delay
Check = Callable[[Greylist, Any], list[Verdict]]


class BatchHost(LocalHost):
    """Records each batch's size and calls `between` after each command. Answers nothing while `hangs` is set."""

    def __init__(self) -> None:
        super().__init__([GreylistMachine(), ListsMachine()])
        self.sizes: list[int] = []
        self.between: Callable[[int], object] = lambda at: None
        self.hangs = False

    def submit_many(
        self, machine: str, commands: Sequence[Any], callback: BatchCompletion, *, ids: Any, deadline: float
    ) -> None:
        self.sizes.append(len(commands))
        gathering = Gathering(len(commands), callback)
        for at, command in enumerate(() if self.hangs else commands):
            self.submit(machine, command, partial(gathering.put_one, at), id=ids and ids[at], deadline=deadline)
            self.between(at)


@pytest.fixture
def host() -> BatchHost:
    return BatchHost()


@pytest.fixture
def greylist(host: BatchHost) -> Greylist:
    return make_greylist(host)


@pytest.fixture(params=["check_many", "acheck_many"])
def check(request: pytest.FixtureRequest) -> Callable[..., list[Verdict]]:
    if request.param == "check_many":
        return Greylist.check_many
    return lambda *arguments, **named: asyncio.run(Greylist.acheck_many(*arguments, **named))


def mail(name: str, **fields: Any) -> Mail:
    return Mail(**{"client": "192.0.2.7", "sender": f"{name}@example.net", "recipient": "b@example.org", **fields})


def reasons(verdicts: Sequence[Verdict]) -> list[str]:
    return [each.reason for each in verdicts]


def counted(greylist: Greylist) -> int:
    return sum(each["deferred"] + each["passed"] for each in greylist.stats()["nodes"].values())


def test_verdicts_are_returned_in_input_order(host: BatchHost, check: Check) -> None:
    logged: list[tuple[Mail, Verdict, str]] = []
    greylist = make_greylist(host, on_decided=lambda *each: logged.append(each))
    greylist.lists.add("allow", "client", "198.51.100.0/24")
    greylist.lists.add("greylist", "sender", "listed@example.net")
    check(greylist, [mail("old"), mail("old", client="2001:db8::1")])
    host.now += DELAY
    expected = {
        mail("new"): "new",
        mail("own", authenticated=True): "authenticated",
        mail("old"): "waited",
        mail("any", client="198.51.100.1"): "allowed",
        mail("listed"): "new",
        mail("OLD"): "known",
        mail("any", recipient="postmaster@example.org"): "role",
        mail("old", client="2001:db8::2"): "waited",
        mail("NEW"): "new",
    }
    verdicts = check(greylist, iter(expected))
    assert reasons(verdicts) == list(expected.values())
    assert logged[2:] == [(*each, "api") for each in zip(expected, verdicts, strict=True)]
    assert host.sizes == [2, 6], "the listed mail is in the batch, and exempt mail has no command"
    assert verdicts[0] is verdicts[-1]
    assert check(greylist, []) == []


def test_duplicate_greylist_checks_are_counted_once(host: BatchHost, greylist: Greylist, check: Check) -> None:
    first, second = mail("a", instance="1"), mail("a", instance="1", recipient="c@example.org")
    verdicts = check(greylist, [first, second, first])
    host.now += DELAY
    assert check(greylist, [second, first]) == verdicts[:2]
    assert (
        greylist.check(client=first.client, sender=first.sender, recipient=first.recipient, instance="1") == verdicts[0]
    )
    assert counted(greylist) == 2


def test_message_with_several_recipients_gets_only_one_greylist_header(host: BatchHost, greylist: Greylist) -> None:
    recipients = ("b@example.org", "c@example.org")
    greylist.check_many([mail("a", recipient=each) for each in recipients])
    host.now += DELAY
    verdicts = greylist.check_many([mail("a", recipient=each, instance="2") for each in recipients])
    assert [bool(each.header) for each in verdicts] == [True, False]


def test_reply_text_and_delay_are_computed_per_mail(greylist: Greylist) -> None:
    greylist.configure({"text": "%r: %s"})
    mails = [mail("a"), mail("b", recipient="b@example.com"), mail("c", client_name="dsl-1.example.net")]
    verdicts = greylist.check_many(mails)
    assert [each.text for each in verdicts] == ["example.org: 180", "example.com: 180", "example.org: 1500"]
    assert reasons(verdicts) == ["new"] * 3


BAD = [
    (mail("x", client="no address"), "client"),
    (mail("x", recipient=""), "recipient"),
    (Mail(client="192.0.2.7", recipient="b@example.org"), "sender"),
    (mail("x", instance=7), "instance"),
    (mail("x", pool="example.net", spf_pass=True), "pool"),
    ({"client": "192.0.2.7"}, "mail"),
]


@pytest.mark.parametrize(("bad", "subject"), BAD)
def test_batch_error_gives_the_index_of_the_invalid_mail(
    greylist: Greylist, check: Check, bad: Any, subject: str
) -> None:
    with pytest.raises(Rejected, match=r"^mails\[2\]: ") as raised:
        check(greylist, [mail("a"), mail("b", authenticated=True), bad])
    assert raised.value.subject == subject
    assert counted(greylist) == 0
    assert not greylist.stats()["exempt"]


@pytest.mark.parametrize("bad", [each for each, _ in BAD] + [mail("x", client=None), mail("x", client_name=5)])
def test_batch_error_identifies_the_invalid_mail_when_dns_is_enabled(host: BatchHost, bad: Any) -> None:
    greylist = make_greylist(host, nameservers=Nameservers.of("127.0.0.1"))  # No mail is checked, so it is never asked.
    try:
        with pytest.raises(Rejected, match=r"^mails\[0\]: "):
            greylist.check_many([bad])
    finally:
        backend_of(greylist).close()


def test_passing_a_single_mail_instead_of_a_list_is_an_error(greylist: Greylist, check: Check) -> None:
    with pytest.raises(Rejected, match="give a list of Mail"):
        check(greylist, mail("a"))


def test_submit_many_reports_one_result_per_mail_even_if_some_are_invalid(host: BatchHost) -> None:
    logged: list[Mail] = []
    answers: list[tuple[int, Any]] = []
    greylist = make_greylist(host, on_decided=lambda mail, *_: logged.append(mail))
    mails: list[Any] = [mail("a"), *(each for each, _ in BAD), mail("b", authenticated=True)]
    greylist.submit_many(lambda *part: answers.extend(zip(*part, strict=True)), mails)
    found = [(at, each.subject if isinstance(each, Rejected) else each.reason) for at, each in answers]
    assert sorted(found) == list(enumerate(["new", *(each for _, each in BAD), "authenticated"]))
    assert logged == [mails[0], mails[-1]]


@pytest.mark.parametrize("policy", ["pass", "defer"])
def test_batch_check_uses_the_fallback_action_during_an_outage(
    host: BatchHost, greylist: Greylist, check: Check, policy: Any
) -> None:
    greylist.configure({"on_unavailable": policy})
    host.failure = Unavailable("no quorum")
    verdicts = check(greylist, [mail("a"), mail("b", authenticated=True), mail("c")])
    assert [(each.action, each.degraded) for each in verdicts] == [(policy, True), ("pass", False), (policy, True)]
    assert greylist.stats()["degraded"][policy] == 2


def test_delay_does_not_restart_when_an_outage_ends(host: BatchHost) -> None:
    greylist = make_greylist(host, MemoryRows())
    try:
        greylist.configure({"on_unavailable": "local"})
        host.failure = Unavailable("no quorum")
        assert [(each.reason, each.degraded) for each in greylist.check_many([mail("a")], deadline=60)] == [
            ("new", True)
        ]
        host.now += DELAY
        host.failure = None
        assert reasons(greylist.check_many([mail("b"), mail("a")], deadline=60)) == ["new", "waited"]
    finally:
        backend_of(greylist).close()


def test_every_mail_gets_a_verdict_when_the_node_hangs(
    host: BatchHost, greylist: Greylist, check: Callable[..., list[Verdict]], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("raftcluster.mail.greylist.stages.overdue.GRACE_SECONDS", 0.0)
    host.hangs = True
    verdicts = check(greylist, [mail("a"), mail("b", authenticated=True)], deadline=0.01)
    assert reasons(verdicts) == ["outcome-unknown", "authenticated"]
    assert verdicts[0].degraded


def test_settings_change_takes_effect_in_the_middle_of_a_batch(host: BatchHost, greylist: Greylist) -> None:
    host.between = lambda at: at or make_greylist(host).configure({"delay": 600})
    verdicts = greylist.check_many([mail(name, instance=name) for name in "abc"])
    assert [(each.reason, each.seconds_left) for each in verdicts] == [("new", 180), ("new", 600), ("new", 600)]
    assert counted(greylist) == 3


def test_checks_submitted_in_one_loop_iteration_share_a_batch(host: BatchHost, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("raftcluster.mail.greylist.stages.collector.STEP_SECONDS", 1e12)
    soon: list[Callable[[], None]] = []
    answers: list[str] = []
    greylist = make_greylist(host, call_soon=soon.append)

    def on_verdict(verdict: Verdict | None, _: object) -> None:
        assert verdict is not None
        answers.append(verdict.reason)
        raise ValueError("a fault of one caller")

    for name in "abc":
        greylist.submit(on_verdict, client="192.0.2.7", sender=f"{name}@example.net", recipient="b@example.org")
    with pytest.raises(Rejected, match="no IP address"):
        greylist.submit(on_verdict, client="no address", sender="", recipient="b@example.org")
    (flush,) = soon
    flush()
    assert host.sizes == [3]
    assert answers == ["new"] * 3


def test_chained_submits_from_callbacks_do_not_overflow_the_stack(greylist: Greylist) -> None:
    reasons = []

    def on_verdict(verdict: Verdict, _: object) -> None:
        reasons.append(verdict.reason)
        if len(reasons) < 200:
            greylist.submit(on_verdict, client="192.0.2.7", sender="", recipient="postmaster@example.org")

    greylist.submit(on_verdict, client="192.0.2.7", sender="", recipient="postmaster@example.org")
    assert reasons == ["role"] * 200


def test_system_exit_in_a_synchronous_callback_reaches_the_caller(greylist: Greylist) -> None:
    exempt = {"client": "192.0.2.7", "sender": "", "recipient": "abuse@example.org"}
    with ThreadPoolExecutor(1) as threads:
        assert isinstance(threads.submit(greylist.submit, lambda *_: sys.exit(3), **exempt).exception(), SystemExit)


def test_large_batch_completes_when_replication_is_disabled(host: BatchHost, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("raftcluster.mail.greylist.local.decisions.WAITING_MAX", 1)
    with closing_part(make_greylist(host, MemoryRows())) as greylist:
        greylist.configure({"replicate": False})
        verdicts = greylist.check_many([mail(f"s{number}x") for number in range(3 * GROUP)], deadline=60)
    assert set(reasons(verdicts)) == {"new"}


def test_batch_is_processed_in_input_order(host: BatchHost, greylist: Greylist) -> None:
    greylist.configure({"exempt_roles": False})
    role = mail("a", recipient="postmaster@example.org")
    greylist.check_many([role])
    host.now += DELAY
    assert reasons(greylist.check_many([role, mail("a")])) == ["waited", "sender"]


def test_batch_honors_an_exemption_configured_on_another_node(host: BatchHost, greylist: Greylist) -> None:
    assert reasons(greylist.check_many([mail("a")])) == ["new"]
    make_greylist(host).configure({"recipients": "opted-in"})
    eventually(lambda: backend_of(greylist).settings.due)
    assert reasons(greylist.check_many([mail("b")])) == ["not-opted-in"]


def test_mail_type_annotations_match_the_field_list() -> None:
    assert tuple(Mail.__annotations__) == Mail._fields
