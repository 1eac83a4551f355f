"""The anchors of headings as GitHub makes them, so that one link works in the repository and in the site."""

import re


class Anchors:
    """The anchors of one page."""

    def __init__(self) -> None:
        self._taken: set[str] = set()

    def add(self, heading: str) -> str:
        """Return the anchor of the page's next heading. A repeated anchor gets a number, as in `limits-1`."""
        plain = re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-")
        anchor = plain
        repeats = 0
        while anchor in self._taken:
            repeats += 1
            anchor = f"{plain}-{repeats}"
        self._taken.add(anchor)
        return anchor
