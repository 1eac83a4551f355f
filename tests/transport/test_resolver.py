"""The name comes first, and the last answer serves while lookups fail or hang."""

import socket
import threading
from types import SimpleNamespace

import pytest

from raftcluster.transport import resolver, sockets
from raftcluster.transport.resolver import MemberResolver
from tests.support.helpers import NEVER_SECONDS, eventually, no_more_threads

OLD = ["192.0.2.1"]


@pytest.fixture(autouse=True)
def no_timeout(monkeypatch):
    monkeypatch.setattr(resolver, "ANSWER_SECONDS", NEVER_SECONDS)
    monkeypatch.setattr(resolver, "SILENCE_SECONDS", NEVER_SECONDS)


def test_answer_replaces_the_last_known_address():
    names = MemberResolver({"localhost": OLD})
    assert sorted(set(names.addresses("localhost"))) == sockets.addresses("localhost")
    assert names.check(["localhost"]) == set()


def test_failed_lookup_keeps_the_last_known_address():
    names = MemberResolver({"a..b": OLD})
    assert names.addresses("a..b") == OLD
    assert names.addresses("c..d") == []
    assert names.check(["a..b", "localhost"]) == {"a..b"}


@pytest.mark.parametrize(("answered", "missing"), [("2001:db8::2", "192.0.2.1"), ("192.0.2.2", "2001:db8::1")])
@pytest.mark.parametrize("error", [socket.EAI_AGAIN, socket.EAI_NODATA, socket.EAI_NONAME, socket.EAI_ADDRFAMILY])
def test_no_error_code_erases_an_address_family(monkeypatch, answered, missing, error):
    real = socket.getaddrinfo

    def answer_one_family(host, port, family=socket.AF_UNSPEC, **options):
        found = real(answered, port, **options)
        if family not in (socket.AF_UNSPEC, found[0][0]):
            raise socket.gaierror(error, "no address")
        return found

    monkeypatch.setattr(socket, "getaddrinfo", answer_one_family)
    names = MemberResolver({"mx1.test": ["2001:db8::1", "192.0.2.1"]})
    assert names.addresses("mx1.test") == [answered, missing]


def test_address_family_is_forgotten_once_the_answers_have_lacked_it_for_a_day(monkeypatch):
    four, six = "192.0.2.1", "2001:db8::1"
    names = MemberResolver({"mx1.test": [four, six]})
    for hour, answer, expected in [
        (0, [four], [four, six]),
        (23, [four], [four, six]),
        (24, [four, six], [four, six]),
        (25, [four], [four, six]),
        (48, [six], [six, four]),
        (71, [six], [six, four]),
        (72, [six], [six]),
    ]:
        monkeypatch.setattr(resolver, "time", SimpleNamespace(monotonic=lambda hour=hour: 3600.0 * hour))
        monkeypatch.setattr(sockets, "look_up", lambda host, answer=answer: answer)
        assert names.addresses("mx1.test") == expected, hour


@pytest.mark.parametrize(
    ("line", "is_listed"),
    [
        ("192.0.2.2 mx1.test", True),
        ("192.0.2.2\tmx1 MX1.Test# moved", True),
        ("192.0.2.9 mx1.test.example # mx1.test", False),
    ],
)
def test_name_in_the_hosts_file_loses_a_family_at_once(monkeypatch, tmp_path, line, is_listed):
    (tmp_path / "hosts").write_bytes(b"# caf\xe9\n\n" + line.encode())
    monkeypatch.setattr(sockets, "_HOSTS_FILE", tmp_path / "hosts")
    monkeypatch.setattr(sockets, "look_up", lambda host: ["192.0.2.2"])
    names = MemberResolver({"mx1.test": ["2001:db8::1", "192.0.2.1"]})
    assert names.addresses("mx1.test") == (["192.0.2.2"] if is_listed else ["192.0.2.2", "2001:db8::1"])


@pytest.mark.parametrize(
    ("error", "other_name", "is_withdrawn"),
    [
        (socket.EAI_NONAME, "fails", True),
        (socket.EAI_NONAME, "resolves", True),
        (socket.EAI_AGAIN, "resolves", True),
        (socket.EAI_AGAIN, "fails", False),
        (socket.EAI_AGAIN, "is in the hosts file", False),
    ],
)
def test_name_is_withdrawn_only_if_the_name_server_works(monkeypatch, tmp_path, error, other_name, is_withdrawn):
    def look_up(host):
        if host == "mx3.test" or other_name == "fails":
            raise socket.gaierror(error, "no address")
        return OLD

    (tmp_path / "hosts").write_text("192.0.2.1 mx2.test" if other_name == "is in the hosts file" else "")
    monkeypatch.setattr(sockets, "_HOSTS_FILE", tmp_path / "hosts")
    monkeypatch.setattr(sockets, "look_up", look_up)
    names = MemberResolver({"mx2.test": OLD, "mx3.test": OLD})
    hosts = ["192.0.2.9", "mx2.test", "mx3.test"]
    assert ("mx3.test" in names.withdrawn(hosts, names.check(hosts))) == is_withdrawn

    # An earlier denial does not hide a later outage.
    error, other_name = socket.EAI_AGAIN, "fails"
    assert names.withdrawn(hosts, names.check(hosts)) == set()


@pytest.mark.parametrize("hosts", [["mistyped.test"], ["mistyped.test", "mx2.test"]])
def test_name_that_has_never_resolved_is_not_withdrawn(monkeypatch, hosts):
    def look_up(host):
        if host == "mistyped.test":
            raise socket.gaierror(socket.EAI_NONAME, "no address")
        return OLD

    monkeypatch.setattr(sockets, "look_up", look_up)
    names = MemberResolver({})
    assert names.check(hosts) == {"mistyped.test"}
    assert names.withdrawn(hosts, {"mistyped.test"}) == set()


def test_ip_address_is_not_stored():
    names = MemberResolver({})
    assert names.addresses("192.0.2.1") == OLD
    assert names.check(OLD) == set()
    assert names.last_known(OLD) == {}


def test_slow_lookup_is_awaited_once_and_its_late_answer_is_used(monkeypatch):
    may_answer = threading.Event()
    look_up = sockets.look_up
    asked = []

    def look_up_slowly(host):
        asked.append(host)
        may_answer.wait()
        return look_up(host)

    monkeypatch.setattr(sockets, "look_up", look_up_slowly)
    names = MemberResolver({"localhost": OLD})
    with monkeypatch.context() as patch:
        patch.setattr(resolver, "ANSWER_SECONDS", 0.0)
        assert names.addresses("localhost") == OLD
        patch.setattr(resolver, "SILENCE_SECONDS", 0.0)
        assert names.check(["localhost"]) == {"localhost"}
    assert names.addresses("localhost") == OLD
    assert eventually(lambda: asked) == ["localhost"]

    may_answer.set()
    eventually(lambda: "127.0.0.1" in names.last_known(["localhost"])["localhost"])


def test_last_known_address_is_used_if_no_thread_can_be_started():
    with no_more_threads():
        assert MemberResolver({"localhost": OLD}).addresses("localhost") == OLD


def test_answer_that_is_too_late_for_a_dial_is_no_failure(monkeypatch):
    monkeypatch.setattr(resolver, "ANSWER_SECONDS", 0.0)
    assert MemberResolver({}).check(["localhost"]) == set()
