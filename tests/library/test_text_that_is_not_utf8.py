"""Text taken from mail can contain any byte. A call that cannot store such text says why, and how to convert it."""

import pytest

from raftcluster import Rejected
from raftcluster.testing import Cluster

pytestmark = pytest.mark.usefixtures("real_nodes")

LATIN_1 = b"caf\xe9".decode("utf-8", "surrogateescape")
CALLS = {
    "text": lambda host, text: host.notifications.publish("info", text),
    "key": lambda host, text: host.notifications.publish("info", "a", key=text),
    "payload": lambda host, text: host.notifications.publish("info", "a", payload={"subjects": [text]}),
    "author": lambda host, text: host.notifications.acknowledge(host.notifications.publish("info", "a"), author=text),
}


@pytest.fixture(scope="module")
def cluster():
    with Cluster(1, replay=False) as running:
        yield running


@pytest.mark.parametrize("kind", ["node", "worker"])
@pytest.mark.parametrize("call", CALLS)
def test_non_utf8_text_is_rejected_with_a_conversion_hint(cluster, kind, call):
    host = cluster[0] if kind == "node" else cluster.worker(0)
    with pytest.raises(Rejected, match=r"(?i)utf-8") as refusal:
        CALLS[call](host, LATIN_1)
    assert '.encode("utf-8", "backslashreplace").decode()' in refusal.value.remedy
    assert CALLS[call](host, LATIN_1.encode("utf-8", "backslashreplace").decode())
