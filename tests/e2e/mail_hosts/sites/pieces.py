"""Finds the pieces of Postfix's configuration that the pages and the examples show."""

import re
import textwrap
from typing import NamedTuple

from tests.support import checkout

_PARAMETER = r"""(?:smtpd?|lmtp|milter|postscreen|virtual|relay|non_smtpd|receive_override)_\w+
    | \w+_(?:maps|checks|filter|transport|bcc|recipient_limit) | my(?:networks|destination) | message_size_limit"""
_CONFIGURATION = re.compile(
    rf"""\b(?:{_PARAMETER})[ ]*= | postconf[ ]+(?:-[eMPFX]|.*\|) | -o[ ]+[a-z]+_\w+=
    | [ ](?:inet|unix)[ ]+[-ny][ ]+[-ny][ ]
    | \b(?:check_\w+_(?:access|service) | permit_\w+ | reject_\w+)[ ,]+\S""",
    re.VERBOSE,
)
_CODE = re.compile(r"(?s:```\w*\n(.*?)```)|`([^`]+)`|^ +line: (.*)", re.MULTILINE)
"""This finds a block of code, code within a sentence, and a line that a playbook writes."""


class Piece(NamedTuple):
    """Names the first piece of a page that has these words."""

    page: str
    words: str

    @property
    def text(self) -> str:
        found = [text for text in pieces_in((checkout.ROOT / self.page).read_text()) if self.words in text]
        assert found, f"{self.page} no longer shows {self.words}"
        return found[0]


def pieces_in(page: str) -> list[str]:
    codes = (textwrap.dedent("".join(groups)) for groups in _CODE.findall(page))
    return [code for code in codes if _CONFIGURATION.search(code)]


def all_pieces() -> set[tuple[str, str]]:
    """Return the page and the text of each piece."""
    pages = [path for path in checkout.files() if path.suffix == ".md" or path.parts[0] == "examples"]
    return {(str(page), text) for page in pages for text in pieces_in((checkout.ROOT / page).read_text())}
