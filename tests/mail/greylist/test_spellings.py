"""Decoding of text files, and conversion of Unicode domains to punycode."""

from __future__ import annotations

import pytest

from raftcluster.internal.arguments import to_text
from raftcluster.mail.greylist.envelope.idn import to_ascii_address, to_ascii_domain

TEXT = "# Bücher für 5 €\n\nexample.org\n"


@pytest.mark.parametrize("end", ["\n", "\r\n", "\r", "\r\r\n"])
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32", "cp1252"])
def test_common_encodings_and_line_endings_are_accepted(encoding: str, end: str) -> None:
    assert to_text(TEXT.replace("\n", end).encode(encoding)) == TEXT


def test_concatenated_files_with_mixed_encodings_are_decoded() -> None:
    assert to_text(TEXT.encode("cp1252") + TEXT.encode("utf-8-sig")) == 2 * TEXT


@pytest.mark.parametrize(
    "domain", ["bücher.example", "BÜCHER。example", "bu\u0308cher.example", "XN--bcher-kva.example"]
)
def test_domain_variants_normalize_to_the_same_punycode(domain: str) -> None:
    assert to_ascii_domain(domain) == "xn--bcher-kva.example"


def test_ascii_conversion_leaves_the_local_part_unchanged() -> None:
    assert to_ascii_address("jörg@faß.de".encode()) == "jörg@xn--fa-hia.de".encode()
    assert to_ascii_address(b"a@\xff.de") == b"a@\xff.de"
