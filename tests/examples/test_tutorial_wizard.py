"""The wizard of docs/python/tutorial.md takes real nodes from standalone to a cluster and back.

tests/e2e/test_preflight.py runs the page's `preflight.py`.
"""

import re
import sys
import textwrap

import pytest

import raftcluster
from raftcluster.testing import Cluster
from tests.support import python_pages
from tests.support.helpers import eventually, free_ports
from tests.support.python_pages import PRODUCT_FILES

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("real_nodes")]


@pytest.fixture(autouse=True)
def product(tmp_path, monkeypatch):
    """Make the page's `shared.py` importable."""
    (tmp_path / "shared.py").write_text(PRODUCT_FILES["shared.py"])
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.chdir(tmp_path)
    yield
    sys.modules.pop("shared", None)


@pytest.mark.nightly
def test_lines_for_main_start_a_standalone_host(monkeypatch):
    (lines,) = re.findall(r"^    name, .*\n.*\n    with .*\n", python_pages.text("tutorial"), re.MULTILINE)
    program = textwrap.dedent(lines)
    monkeypatch.setattr(sys, "argv", ["main.py", "mx1", "192.0.2.1:{}".format(*free_ports(1))])
    names = {name: getattr(raftcluster, name) for name in ("Client", "ServiceProcess", "Standalone")} | {"sys": sys}
    exec(f"{program}    state = Client('data').cluster.state()", names)  # noqa: S102 - it is ours
    assert names["state"] == "standalone"


@pytest.mark.nightly
def test_wizard_asks_before_it_replaces_settings_or_splits_a_cluster():
    wizard = {}
    exec(PRODUCT_FILES["wizard.py"].replace('"gateway"', '"test"'), wizard)  # noqa: S102 - it is ours
    questions = []
    with Cluster(2, app="shared:app", standalone=True) as cluster:
        first, second = cluster.client(0), cluster.client(1)
        sys.modules["shared"].Recipients(second).take("anna", limit=1, seconds=3600)
        invitation = first.cluster.invite("mx1", ["127.0.0.1"])
        wizard["join"](second, invitation, questions.append)
        assert second.cluster.state() == "standalone"
        assert "recipients" in questions.pop()

        wizard["join"](second, invitation, lambda question: True)
        eventually(lambda: second.cluster.state() == "member")
        cluster.kill(0)
        eventually(lambda: second.cluster.state() == "cut-off")
        wizard["leave"](second, lambda question: not questions.append(question))
        assert second.cluster.state() == "standalone"
        assert "two separate clusters" in questions.pop()
