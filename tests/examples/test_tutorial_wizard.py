"""The wizard of docs/python/tutorial.md takes real nodes from standalone to a cluster and back.

tests/e2e/test_preflight.py runs the page's `preflight.py`.
"""

from __future__ import annotations

import sys
from contextlib import ExitStack

import pytest

from raftcluster import Rejected, Worker
from tests.support.helpers import eventually, free_ports
from tests.support.python_pages import PRODUCT_FILES

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("real_nodes")]

SECONDS = 60.0


@pytest.fixture
def start(tmp_path, monkeypatch):
    """Return a function that starts the standalone host `mx<number>`, with an address and ports of its own."""
    (tmp_path / "shared.py").write_text(PRODUCT_FILES["shared.py"])
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setenv("RAFTCLUSTER_NAMESERVERS", "none")

    def start_host(number):
        names = {}
        exec(PRODUCT_FILES["wizard.py"], names)  # noqa: S102 - it is ours
        names["PORT"], loopback_port = free_ports(2)
        names["LOOPBACK"] = (names["LOOPBACK"][0], loopback_port)
        wizard = names["Wizard"](str(tmp_path / f"mx{number}"), f"mx{number}", f"127.0.0.1{number}")
        running.callback(wizard.stop)
        running.callback(wizard.client.close)
        wizard.start()
        return wizard

    with ExitStack() as running:
        yield start_host
    sys.modules.pop("shared", None)


def roles(wizard):
    return {each.name: each.role for each in wizard.client.members.list()}


def add(member, host):
    host.join("{}:{}".format(*member.address), member.invite(host.name, host.address[0]))
    eventually(lambda: roles(member)[host.name] == "voter", SECONDS)


def supervise_until_restarted(wizard):
    former = wizard.service
    eventually(lambda: wizard.supervise() or wizard.service is not former, SECONDS)
    return former.end_reason


@pytest.mark.nightly
def test_wizard_forms_shrinks_and_dismantles_a_cluster(start):
    mx1, mx2, mx3 = map(start, (1, 2, 3))
    mx1.client.config.set("gateway/per_hour", 7, deadline=SECONDS)
    with pytest.raises(Rejected):
        mx2.join("{}:{}".format(*mx1.address), "nonsense")
    assert roles(mx2) == {"mx2": "voter"}

    with Worker(mx2.path) as worker:
        mail = {"client": "192.0.2.7", "sender": "anna@example.net", "recipient": "ben@example.org"}
        assert worker.greylist.check(**mail, deadline=SECONDS).reason == "new"
        add(mx1, mx2)
        add(mx1, mx3)
        assert worker.config.get("gateway/per_hour") == 7
        assert "join" in {each.action for each in mx1.client.members.log()}

        mx1.remove("mx3")
        assert supervise_until_restarted(mx3) == "removed"
        assert mx3.client.members.get("mx3").host == "127.0.0.1"

        mx1.dismantle()
        assert [supervise_until_restarted(each) for each in (mx1, mx2)] == ["destroyed"] * 2
        mx2.become_standalone()
        assert worker.greylist.check(**mail, deadline=SECONDS).reason == "early"
    for each in (mx1, mx2, mx3):
        assert roles(each) == {each.name: "voter"}
        assert each.client.config.get("gateway/per_hour") == 7
