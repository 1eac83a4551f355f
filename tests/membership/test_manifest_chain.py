"""A member that was away, or a host with an old token, can follow the chain of manifests offline.

Anything that is wrong in a manifest breaks the chain.
"""

from collections.abc import Callable, Sequence
from dataclasses import replace

import pytest

from raftcluster.codec import pack
from raftcluster.errors import FrameError, Rejected
from raftcluster.membership.trust import manifest_chain
from raftcluster.membership.trust.manifests import (
    MANIFEST,
    Manifest,
    ManifestLink,
    endorsed,
    is_endorsed,
    link_digest,
    majority,
)
from raftcluster.transport import certificates
from raftcluster.transport.certificates import public_key, sign
from tests.support.hierarchy import key

CLUSTER = "mail"


def make_link(
    generation: int,
    voters: Sequence[str],
    before: ManifestLink | None = None,
    endorsers: Sequence[str] = (),
    *,
    sequence: int | None = None,
    cluster: str = CLUSTER,
    rooted: bool = True,
    signers_generation: int | None = None,
) -> ManifestLink:
    """One link, endorsed with the keys that its predecessor's voters have in their generation."""
    pins = {node: certificates.key_fingerprint(public_key(key(CLUSTER, node, generation))) for node in sorted(voters)}
    number = sequence if sequence is not None else before.content().sequence + 1 if before else 1
    previous = before.digest if before else b""
    manifest = Manifest(MANIFEST, cluster, generation, number, "x", previous, pins).pack()
    root, signature = b"", b""
    if rooted:
        request = certificates.make_request(key(CLUSTER, "n1", generation), "n1")
        minted = certificates.issue(cluster, generation, {"n1": request}, manifest)
        root, signature = minted.root_pem, minted.manifest_signature
    message = endorsed(link_digest(manifest, root))
    keys = {
        node: key(CLUSTER, node, signers_generation or (before.content().generation if before else 1))
        for node in endorsers
    }
    return ManifestLink(
        manifest, root, signature, {node: [public_key(pem), sign(pem, message)] for node, pem in keys.items()}
    )


@pytest.fixture(scope="module")
def chain() -> list[ManifestLink]:
    """1 -> 2 -> 2 with n2 as a voter -> 3 of three -> 5 without n3."""
    first = make_link(1, ["n1"])
    second = make_link(2, ["n1"], first, ["n1"])
    amended = make_link(2, ["n1", "n2"], second, ["n1"], rooted=False)
    third = make_link(3, ["n1", "n2", "n3"], amended, ["n1", "n2"])
    return [first, second, amended, third, make_link(5, ["n1", "n2"], third, ["n1", "n3"])]


def refusal_code(links: Sequence[ManifestLink]) -> str:
    with pytest.raises(Rejected) as caught:
        manifest_chain.verify(links, cluster_id=CLUSTER)
    assert caught.value.message
    return caught.value.code


def test_manifest_requires_signatures_from_a_majority_of_voters() -> None:
    assert [majority(count) for count in (1, 2, 3, 4, 5)] == [1, 2, 2, 3, 3]
    assert is_endorsed(["a", "b", "c"], ["a", "c", "z"])
    assert not is_endorsed(["a", "b"], ["a", "z"])


def test_valid_manifest_chain_passes_verification(chain: list[ManifestLink]) -> None:
    assert manifest_chain.verify(chain, cluster_id=CLUSTER).generation == 5
    token = certificates.certificate_hash(chain[1].root)
    assert manifest_chain.verify(manifest_chain.first_of(chain, token)).voters.keys() == {"n1", "n2"}
    assert manifest_chain.after(chain, chain[2]) == chain[2:]
    assert manifest_chain.endorsers(chain[-1], chain[-2].content()) == ["n1", "n3"]
    sent = [ManifestLink.read(link.pack()) for link in chain]
    assert sent == chain
    assert [link.digest for link in sent] == [link.digest for link in chain]


def test_chain_without_a_trust_anchor_is_rejected(chain: list[ManifestLink]) -> None:
    for find in (
        lambda: manifest_chain.first_of(chain[2:], certificates.certificate_hash(chain[0].root)),
        lambda: manifest_chain.verify([]),
    ):
        with pytest.raises(Rejected) as caught:
            find()
        assert caught.value.code == "chain-unknown"
        assert "token" in caught.value.remedy
    with pytest.raises(Rejected) as caught:
        manifest_chain.after(chain[3:], chain[1])
    assert caught.value.code == "chain-unknown"


@pytest.mark.parametrize(
    ("endorsers", "signers"), [([], 3), (["n1"], 3), (["n1", "n9"], 3), (["n1", "n2", "n3"], 2)],
)  # fmt: skip
def test_manifest_not_signed_by_a_majority_is_rejected(
    chain: list[ManifestLink], endorsers: list[str], signers: int
) -> None:
    """One of three, one of three and a stranger, and all three with keys of another generation."""
    last = make_link(5, ["n1", "n2"], chain[3], endorsers, signers_generation=signers)
    assert refusal_code([*chain[:4], last]) == "chain-unendorsed"


@pytest.mark.parametrize(
    ("voters", "endorsers", "is_valid"),
    [
        (["n1"], ["n1"], True),
        (["n1"], ["n2"], False),
        (["n1", "n2"], ["n1"], False),
        (["n1", "n9"], ["n1"], False),
        (["n9"], ["n1", "n9"], False),
    ],
)
def test_one_of_two_voters_can_endorse_only_that_the_other_is_dropped(
    chain: list[ManifestLink], voters: list[str], endorsers: list[str], is_valid: bool
) -> None:
    links = [*chain, make_link(6, voters, chain[-1], endorsers)]
    if is_valid:
        assert manifest_chain.verify(links, cluster_id=CLUSTER).generation == 6
    else:
        assert refusal_code(links) == "chain-unendorsed"


def test_amendment_needs_both_of_two_voters(chain: list[ManifestLink]) -> None:
    amendment = make_link(chain[-1].content().generation, ["n1"], chain[-1], ["n1"], rooted=False)
    assert refusal_code([*chain, amendment]) == "chain-unendorsed"


def test_signatures_copied_from_another_manifest_are_rejected(chain: list[ManifestLink]) -> None:
    other = make_link(5, ["n1"], chain[3], ["n1", "n2"])
    assert refusal_code([*chain[:4], replace(other, endorsements=chain[4].endorsements)]) == "chain-unendorsed"
    mine = make_link(5, ["n1"], chain[3], [])
    assert refusal_code([*chain[:4], replace(chain[4], root=mine.root)]) == "chain-broken", "nor of another root"


CHANGES: dict[str, Callable[[list[ManifestLink]], ManifestLink]] = {
    "a link left out": lambda chain: make_link(5, ["n1"], chain[1], ["n1"]),
    "another cluster": lambda chain: make_link(5, ["n1"], chain[3], ["n1", "n2"], cluster="other"),
    "a number that goes back": lambda chain: make_link(5, ["n1"], chain[3], ["n1", "n2"], sequence=2),
    "a generation that goes back": lambda chain: make_link(2, ["n1"], chain[3], ["n1", "n2"], signers_generation=3),
    "an amendment of another generation": lambda chain: make_link(5, ["n1"], chain[3], ["n1", "n2"], rooted=False),
    "a root that has not signed it": lambda chain: replace(chain[4], signature=chain[3].signature),
}


@pytest.mark.parametrize("change", list(CHANGES))
def test_manifest_inconsistent_with_its_predecessor_is_rejected(chain: list[ManifestLink], change: str) -> None:
    assert refusal_code([*chain[:4], CHANGES[change](chain)]) == "chain-broken"


def test_forked_chain_error_lists_the_members_that_signed_both_branches(chain: list[ManifestLink]) -> None:
    fork = make_link(5, ["n1", "n3"], chain[3], ["n1", "n3"])
    assert fork.content().sequence == chain[4].content().sequence
    assert fork.digest != chain[4].digest
    assert manifest_chain.verify([*chain[:4], fork]).generation == 5, "each of the two is endorsed"
    with pytest.raises(Rejected) as caught:
        manifest_chain.after([*chain[:4], fork], chain[4])
    assert caught.value.code == "chain-forked"
    assert "n1, n3" in caught.value.message


def test_malformed_links_and_manifests_are_refused(chain: list[ManifestLink]) -> None:
    values = chain[1].values()
    for broken in (
        None,
        [],
        values[:3],
        [1, *values[1:]],
        [*values[:3], {"n1": [b"key"]}],
        [*values[:3], {1: [b"", b""]}],
    ):
        with pytest.raises(FrameError):
            ManifestLink.check(broken)
    content = chain[1].content().values()
    for place, wrong in ((0, "another context"), (1, 7), (2, -1), (3, True), (5, "text"), (6, {"n1": 7}), (6, [])):
        changed = [*content[:place], wrong, *content[place + 1 :]]
        with pytest.raises(FrameError):
            Manifest.read(pack(changed))
