"""Postfix's lines for the quarantine, read from the manual, so that the tests run what an administrator copies."""

import re
from typing import Final

from tests.support.checkout import ROOT

_PAGE: Final = (ROOT / "docs/mail/quarantine.md").read_text()


def _block_after(words: str) -> str:
    """Return the first block of code that follows these words in the manual."""
    return _PAGE[_PAGE.index(words) :].split("```\n")[1]


MAIN_LINES: Final = _block_after("In `main.cf`")
MASTER_LINES: Final = _block_after("In `master.cf`")
MASTER_LINES_WITH_CONTENT_FILTER: Final = re.sub(
    r"  -o receive_override_options=.*\n", _block_after("### With a content filter"), MASTER_LINES
)
AMAVIS_LINES: Final = _block_after("### With amavis")
MARKED_BY_SENDER: Final = MAIN_LINES.replace("milter_header_checks", "header_checks")
"""The lines of main.cf for a test without a milter, whose client writes the mark itself."""
