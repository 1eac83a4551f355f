"""Inherited records, on each way that a check takes."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

import raftcluster
from raftcluster.errors import Unavailable
from raftcluster.mail.greylist.api import Greylist
from raftcluster.mail.greylist.inherited.records import INHERITED_LOOK_UPS
from raftcluster.mail.greylist.lists.machine import ListsMachine
from raftcluster.mail.greylist.machine.check import Mail
from raftcluster.mail.greylist.machine.machine import GreylistMachine
from raftcluster.mail.policy.server import PolicyServer
from tests.support.helpers import eventually, free_ports
from tests.support.local_host import LocalHost
from tests.support.policy_client import PolicyClient

pytestmark = pytest.mark.usefixtures("real_nodes")


@pytest.mark.parametrize("replicate", [True, False])
def test_a_domain_that_sqlgrey_knew_passes(tmp_path: Path, replicate: bool) -> None:
    address = ("127.0.0.1", free_ports(1)[0])
    raftcluster.init(tmp_path / "mx1", cluster="mail", node="mx1", listen=address, advertise=address)
    dump, config = tmp_path / "dump.sql", tmp_path / "sqlgrey.conf"
    dump.write_text(f"INSERT INTO domain_awl VALUES('example.net','192.0.2',0,{time.time():.0f});")
    config.write_text("prepend = 0")
    mail: dict[str, Any] = {"client": "192.0.2.7", "recipient": "b@example.org", "deadline": 60}
    with raftcluster.Node.open(tmp_path / "mx1") as node:
        node.wait_ready(60)
        greylist = node.greylist
        greylist.configure({"replicate": replicate, "on_unavailable": "defer"})
        assert greylist.check(sender="a@example.net", **mail).reason == "new"
        assert raftcluster.move_in(greylist, "sqlgrey", dump, config=config)["skipped"] == []
        server = PolicyServer(greylist, "inet:127.0.0.1:0", deadline=30)
        server.start()
        try:
            with PolicyClient(server.address) as postfix:
                assert postfix.ask(sender="a@example.net") == "DUNNO"
        finally:
            server.close()
        assert greylist.check(sender="b@example.net", **mail).reason == "inherited"
        assert asyncio.run(greylist.acheck(sender="c@example.net", **mail)).reason == "inherited"
        assert asyncio.run(greylist.acheck(sender="c@example.com", **mail)).reason == "new"
        eventually(lambda: greylist.check(sender="b@example.net", **mail).reason == "known", what="it has a record")


def test_a_flood_of_checks_is_looked_up_in_parts_and_all_at_once_when_the_node_ends() -> None:
    soon: list[Callable[[], None]] = []
    answered: list[int] = []

    def call_soon(work: Callable[[], None]) -> None:
        if len(answered) > INHERITED_LOOK_UPS:
            raise Unavailable("the node is closed")
        soon.append(work)

    greylist = Greylist(LocalHost([GreylistMachine(), ListsMachine()]), call_soon=call_soon)
    greylist.configure({"inherited": "sqlgrey/24/64/9999999999"})
    mails = [Mail("192.0.2.7", None, "a@example.net", f"{each}@example.org") for each in range(4 * INHERITED_LOOK_UPS)]
    greylist.submit_many(lambda places, _: answered.extend(places), mails)
    assert answered == []
    soon.pop()()
    assert len(answered) == INHERITED_LOOK_UPS
    soon.pop()()
    assert answered == list(range(len(mails)))
    assert soon == []
