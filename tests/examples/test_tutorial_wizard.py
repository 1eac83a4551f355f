"""The wizard of docs/python/tutorial.md takes real nodes from standalone to a cluster and back.

tests/e2e/test_preflight.py runs the page's `hosts.py`.
"""

import sys

import pytest

from raftcluster.testing import Cluster
from tests.support.helpers import eventually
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
def test_wizard_asks_before_it_replaces_settings_or_splits_a_cluster():
    wizard = {"__name__": "wizard"}
    exec(PRODUCT_FILES["wizard.py"], wizard)  # noqa: S102 - it is ours
    questions = []
    with Cluster(2, app="shared:app", standalone=True, name="gateway") as cluster:
        first, second = cluster.client(0), cluster.client(1)
        second.config.set("gateway/per_hour", 7)
        wizard["join"](first, second, questions.append)
        assert second.cluster.state() == "standalone"
        assert "gateway/per_hour" in questions.pop()

        wizard["join"](first, second, lambda question: True)
        eventually(lambda: second.cluster.state() == "member")
        wizard["join"](first, second, questions.append)  # The page says that it is safe to take a step again.
        assert not questions
        cluster.kill(0)
        eventually(lambda: second.cluster.state() == "cut-off")
        wizard["leave"](second, lambda question: not questions.append(question))
        assert second.cluster.state() == "standalone"
        assert "two separate clusters" in questions.pop()
