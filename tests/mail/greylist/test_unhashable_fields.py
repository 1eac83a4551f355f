"""A mail with an unhashable field does not harm the other mails with which a node processes it."""

from collections.abc import Iterator
from typing import Any

import pytest

from raftcluster import Mail
from raftcluster.mail.greylist.activity import Activity
from raftcluster.mail.greylist.api import Greylist
from raftcluster.mail.greylist.dns.nameservers import Nameservers
from raftcluster.mail.greylist.lists.machine import ListsMachine
from raftcluster.mail.greylist.machine.machine import GreylistMachine
from raftcluster.mail.greylist.verdict import Verdict, undecided
from tests.support.builders import make_greylist
from tests.support.local_host import LocalHost
from tests.support.name_server import NameServer
from tests.support.parts import backend_of, closing_part

pytestmark = pytest.mark.usefixtures("real_nodes")


class Unhashable(str):
    """A string like that of any subclass that defines only `__eq__`."""

    __slots__ = ()
    __hash__ = None  # type: ignore[assignment]


MAIL = Mail("192.0.2.7", "mx.example.net", "a@example.net", "b@example.org", "1.a")
OTHER = Mail("198.51.100.7", "mx.example.com", "c@example.com", "d@example.org", "2.b")
ODD_MAILS = {
    **{name: MAIL._replace(**{name: Unhashable(getattr(MAIL, name))}) for name in Mail._fields[:5]},
    "sender-bytearray": MAIL._replace(sender=bytearray(b"a@example.net")),
    "recipient-bytearray": MAIL._replace(recipient=bytearray(b"b@example.org")),
}
each_odd_mail = pytest.mark.parametrize("odd", ODD_MAILS.values(), ids=ODD_MAILS)


@pytest.fixture
def host() -> LocalHost:
    return LocalHost([GreylistMachine(), ListsMachine()])


@pytest.fixture
def greylist(host: LocalHost) -> Iterator[Greylist]:
    with closing_part(make_greylist(host)) as greylist:
        greylist.preload()
        yield greylist


@each_odd_mail
def test_waits_end_for_a_whole_batch_of_exempt_mail(greylist: Greylist, host: LocalHost, odd: Mail) -> None:
    assert [each.reason for each in greylist.check_many([MAIL, OTHER])] == ["new", "new"]
    endings = backend_of(greylist).wait_endings
    endings.add_many([odd, OTHER], [Verdict(action="pass", reason="spf")] * 2)
    proposed: list[Any] = []
    host.propose = lambda machine, command: proposed.append(command)
    endings._step()
    assert [(verb, len(rows)) for verb, rows in proposed] == [("merge", 2)]


@each_odd_mail
def test_degraded_verdicts_are_counted_for_each_triplet(greylist: Greylist, odd: Mail) -> None:
    backend_of(greylist).degraded.add([odd, OTHER], range(2), [undecided("pass", "unavailable", 300, "", b"")] * 2)
    keys = [
        backend_of(greylist).degraded._packer.request(backend_of(greylist)._catch_up(), mail).key
        for mail in (MAIL, OTHER)
    ]
    assert list(map(backend_of(greylist).degraded.of_triplet, keys)) == [1, 1]


@each_odd_mail
@pytest.mark.parametrize("action", ["pass", "defer"])
def test_recent_checks_are_listed(odd: Mail, action: Any) -> None:
    def latest(mail: Mail) -> object:
        activity = Activity(clock=lambda: 0.0)
        activity.add_many([mail, OTHER], [Verdict(action=action, reason="new")] * 2)
        return activity.latest()

    assert latest(odd) == latest(MAIL)


def test_whole_batch_gets_its_first_passes(greylist: Greylist, host: LocalHost) -> None:
    greylist.check_many([MAIL._replace(instance=None), OTHER._replace(instance=None)])
    host.now += 3_600_000
    verdicts = greylist.check_many([ODD_MAILS["instance"], OTHER])
    assert [(each.reason, bool(each.header)) for each in verdicts] == [("waited", True)] * 2


def test_mail_with_an_unhashable_instance_is_checked_again_after_spf(host: LocalHost) -> None:
    with (
        NameServer() as server,
        closing_part(make_greylist(host, nameservers=Nameservers.of(server.address))) as greylist,
    ):
        server.spf("example.net", "ip4:192.0.2.0/24 -all")
        greylist.preload()
        verdicts = greylist.check_many([ODD_MAILS["instance"], OTHER])
    assert [each.degraded for each in verdicts] == [False, False]
