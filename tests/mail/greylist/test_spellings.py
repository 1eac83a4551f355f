"""Conversion of Unicode domains to punycode."""

import pytest

from raftcluster.mail.greylist.envelope.idn import to_ascii_address, to_ascii_domain


@pytest.mark.parametrize(
    "domain", ["bücher.example", "BÜCHER。example", "bu\u0308cher.example", "XN--bcher-kva.example"]
)
def test_domain_variants_normalize_to_the_same_punycode(domain: str) -> None:
    assert to_ascii_domain(domain) == "xn--bcher-kva.example"


def test_ascii_conversion_leaves_the_local_part_unchanged() -> None:
    assert to_ascii_address("jörg@faß.de".encode()) == "jörg@xn--fa-hia.de".encode()
    assert to_ascii_address(b"a@\xff.de") == b"a@\xff.de"
