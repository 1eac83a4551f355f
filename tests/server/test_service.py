"""`Service` in a program that has work of its own in the main thread."""

from pathlib import Path

import pytest

import raftcluster
from raftcluster import native
from tests.support.helpers import free_ports

pytestmark = pytest.mark.usefixtures("real_nodes")


def test_wait_returns_at_its_deadline_or_after_stop(tmp_path: Path) -> None:
    raftcluster.init(tmp_path, cluster="test", node="mx0", listen=("127.0.0.1", free_ports(1)[0]))
    with raftcluster.Service(tmp_path, policy=None) as service:
        assert service.wait(deadline=0) is False
        assert service.wait(deadline=0.01) is False
        service.stop()
        assert service.wait(deadline=0) is True
    assert service.wait() is True


@pytest.mark.parametrize(("variable", "is_warned"), [("", True), ("off", False)])
def test_policy_server_warns_if_the_c_extension_is_missing(tmp_path, monkeypatch, caplog, variable, is_warned):
    monkeypatch.setenv(native.VARIABLE, variable)
    monkeypatch.setattr(native, "EXTENSION", None)
    raftcluster.init(tmp_path, cluster="test", node="mx0", listen=("127.0.0.1", free_ports(1)[0]))
    with raftcluster.Service(tmp_path, policy="inet:127.0.0.1:0"):
        assert ("install gcc and Python's headers" in caplog.text) == is_warned
