"""The commands that the manual's page about containers and the example's README print."""

import textwrap

from tests.e2e.acceptance.manual import BLOCK, Section

MANUAL = "docs/cluster/containers.md"
README = "examples/containers/README.md"


def printed(heading: str, containing: str, page: str = MANUAL) -> str:
    """Return the first code block below this heading that contains these words."""
    section = Section(page, heading)
    blocks = [block for block in BLOCK.findall(section.text) if containing in block]
    assert blocks, f"{section} has no code block with `{containing}`"
    return textwrap.dedent(blocks[0]).strip()
