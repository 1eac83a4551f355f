"""Fixtures shared by the quarantine tests."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.mail.quarantine.single_host import Host
from tests.support.smtp_server import SmtpServer


@pytest.fixture
def host(tmp_path: Path) -> Iterator[Host]:
    with SmtpServer() as server:
        host = Host(tmp_path / "mx1", server)
        with host.running:
            host.start()
            yield host
