"""`named` makes several objects of one class."""

import pytest

from raftcluster import Rejected
from raftcluster.objects import Counter, Dict, Replicated, Table, command, named
from raftcluster.testing import Cluster, ReplicasDiffer
from tests.objects.hosts import ObjectHost, handle


class Hashes(Replicated, name="hashes", version=3):
    rows = Table(int)

    @command
    def store(self, text: str, is_faulty: bool = False) -> None:
        self.rows[text] = hash(text) if is_faulty else len(text)


OtherHashes = named(Hashes, "other_hashes")


def test_named_objects_of_the_same_class_do_not_share_rows():
    kinds = [named(Counter, name) for name in ("visits", "errors")]
    host = ObjectHost(*kinds, Hashes, OtherHashes)
    visits, errors = (kind(host) for kind in kinds)
    visits.add(5)
    assert [visits.get(), errors.get()] == [5, 0]
    OtherHashes(host).store("ab")
    assert [OtherHashes(host).rows.get("ab"), Hashes(host).rows.get("ab")] == [2, None]
    assert OtherHashes.schema == 3


def test_class_created_by_named_behaves_like_a_declared_subclass():
    class Sizes(Dict[str, int], name="sizes"): ...

    kind = named(Dict[str, int], "sizes")
    assert kind._definition.signatures == Sizes._definition.signatures
    sizes, _ = handle(kind)
    with pytest.raises(Rejected, match="str where int"):
        sizes["a"] = "b"


@pytest.mark.parametrize(
    ("kind", "name", "text"),
    [(dict[str, int], "a", "kind="), ("a", Counter, "kind="), (Counter, "A b", "name="), (Counter, None, "name=")],
)
def test_naming_an_object_rejects_invalid_arguments(kind, name, text):
    with pytest.raises(Rejected, match=text):
        named(kind, name)


@pytest.mark.slow
@pytest.mark.usefixtures("real_nodes")
def test_replay_detects_nondeterminism_in_a_class_with_a_custom_name():
    with pytest.raises(ReplicasDiffer, match=r"OtherHashes\.store"), Cluster(1, OtherHashes) as cluster:
        OtherHashes(cluster[0]).store("ab", is_faulty=True)
