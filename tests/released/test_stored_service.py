"""The replicated objects, shared tables and held mail of each released format open whole, and stay usable."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import raftcluster
from raftcluster import Node, Rejected
from tests.released import held_mail, objects
from tests.released.archives import state_at_its_time, unpack
from tests.released.releases import SINCE_0_3, having
from tests.released.stored_service import SUBJECTS, TABLES, has_tables, read, service
from tests.support.helpers import eventually, free_ports
from tests.support.smtp_server import SmtpServer

SECONDS = 60.0

pytestmark = [
    pytest.mark.parametrize("release", having("service.tar.xz")),
    pytest.mark.usefixtures("real_nodes"),
    pytest.mark.slow,
]


@pytest.fixture
def stored(release: str, tmp_path: Path) -> Path:
    return unpack(release, "service.tar.xz", tmp_path)


@pytest.fixture
def expected(stored: Path, monkeypatch: pytest.MonkeyPatch) -> dict[str, Any]:
    return state_at_its_time(stored, monkeypatch)


@pytest.fixture
def postfix() -> Iterator[SmtpServer]:
    with SmtpServer() as server:
        yield server


def held_ids(node: Node) -> list[str]:
    """Return the ids of the held messages, in the order of `SUBJECTS`."""
    ids = {each.reason: each.id for each in node.quarantine.list().messages}
    return [ids[subject] for subject in SUBJECTS]


def test_data_directory_from_a_past_release_opens_with_all_data(
    release: str, stored: Path, expected: dict[str, Any], postfix: SmtpServer
) -> None:
    with service(release, stored / "data", stored / "shared", postfix.port) as running:
        assert read(running.node) == expected
        for module in objects.modules(release):
            module.check(running.node, "anna")
    assert has_tables(stored / "shared")
    assert raftcluster.scrub(stored / "data", machines=objects.machines(release)).verdict == "sound"


@pytest.mark.usefixtures("expected")
def test_mail_quarantined_before_an_upgrade_is_released_unmodified_exactly_once(
    release: str, stored: Path, postfix: SmtpServer
) -> None:
    with service(release, stored / "data", stored / "shared", postfix.port) as running:
        untouched, half_released = held_ids(running.node)
        found = eventually(lambda: running.node.quarantine.search(subject=SUBJECTS[0]).messages, SECONDS, "it is found")
        assert [each.id for each in found] == [untouched]
        with pytest.raises(Rejected) as refused:
            running.node.quarantine.release(half_released, 1)
        assert refused.value.code == "quarantine-delivered"
        running.node.quarantine.release(untouched, 1)
        running.node.quarantine.release(half_released, 2)
    for session, subject, recipient in zip(postfix.taken, SUBJECTS, held_mail.RECIPIENTS, strict=True):
        assert session.data == held_mail.on_the_wire(subject)
        assert session.commands[1].startswith(f"MAIL FROM:<{held_mail.SENDER}>".encode())
        assert session.commands[2].startswith(f"RCPT TO:<{recipient}>".encode())


def test_message_resent_after_an_upgrade_is_not_quarantined_twice(
    release: str, stored: Path, expected: dict[str, Any], postfix: SmtpServer
) -> None:
    with service(release, stored / "data", stored / "shared", postfix.port) as running:
        held_mail.hold(held_mail.port_of(running.node), SUBJECTS[0])
        assert read(running.node) == expected


def test_lookup_table_can_be_rolled_back_to_a_pre_upgrade_revision(
    release: str, stored: Path, expected: dict[str, Any], postfix: SmtpServer
) -> None:
    first = min(revision for name, _, revision, *_ in expected["tables, log"] if name == "recipients.txt")
    file = stored / "shared/recipients.txt"
    assert file.read_text() == TABLES["recipients.txt"]
    with service(release, stored / "data", stored / "shared", postfix.port) as running:
        running.node.files.rollback(first, "recipients.txt")
        eventually(lambda: file.read_text() == "former@example.org\n", SECONDS, "the former table is written")


def test_backup_from_a_past_release_restores_all_data(
    release: str, stored: Path, expected: dict[str, Any], postfix: SmtpServer
) -> None:
    listen = ("127.0.0.1", free_ports(1)[0])
    shared = stored / "empty"
    shared.mkdir()
    raftcluster.restore(
        stored / "new", stored / "state.backup", node="mx1", listen=listen, machines=objects.machines(release)
    )
    with service(release, stored / "new", shared, postfix.port) as running:
        assert read(running.node) == expected
        for module in objects.modules(release):
            module.check(running.node, "anna")
        eventually(lambda: has_tables(shared), SECONDS, "the tables are written")
        if release in SINCE_0_3:
            running.node.quarantine.release(held_ids(running.node)[0], 1)
            assert [each.data for each in postfix.taken] == [held_mail.on_the_wire(SUBJECTS[0])]
