"""Follows the links in Markdown as GitHub does."""

import os
import re
from pathlib import Path

from docs.generators.anchors import Anchors

CODE_BLOCK = re.compile(r"^ *```.*?^ *```", re.MULTILINE | re.DOTALL)


def dead_links(pages: dict[Path, str], files: list[Path]) -> list[str]:
    """Return the relative links in `pages` that lead to none of `files` or their folders, or to no heading there."""
    existing = {*files, *(folder for file in files for folder in file.parents)}
    headings = {page: anchors(text) for page, text in pages.items()}
    dead = []
    for page, text in pages.items():
        for link in re.findall(r"\]\((?!https?:)([^\s)]+)", CODE_BLOCK.sub("", text)):
            path, _, anchor = link.partition("#")
            target = Path(os.path.normpath(page.parent / path)) if path else page
            if target not in existing or (anchor and anchor not in headings.get(target, ())):
                dead.append(f"{page}: {link}")
    return dead


def anchors(text: str) -> set[str]:
    """The fragments by which a page's headings are linked, as GitHub makes them."""
    headings = re.findall(r"^#+ (.*)$", CODE_BLOCK.sub("", text), re.MULTILINE)
    return set(map(Anchors().add, headings))
