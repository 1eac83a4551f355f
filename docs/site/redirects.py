"""The pages that the site and the Debian package have at old paths, generated from the table in docs/moved-pages.md."""

from __future__ import annotations

import os
import re
from pathlib import Path

from docs.site import contents

TABLE = contents.DOCS / "moved-pages.md"
_LINK = re.compile(r"\[[^]]+\]\([^)]+\)")
_ROW = re.compile(r"\| `(?P<path>docs/[\w/-]+\.md)(?P<anchor>#[\w-]+)?` \| (?P<heading>[^|]+) \| (?P<links>\[.+\)) \|")


def pages() -> dict[Path, str]:
    """Return the Markdown for each old path. A row whose path has an anchor becomes a section of that page."""
    _head, _rule, *lines = (line for line in contents.markdown(TABLE).splitlines() if line.startswith("|"))
    sections: dict[Path, list[str]] = {}
    for line in lines:
        row = _ROW.fullmatch(line)
        if row is None:
            raise ValueError(f"{TABLE}: expected | `docs/OLD.md` | heading | links |, but found {line}")
        page = Path(row["path"])
        if (contents.ROOT / page).exists():
            raise ValueError(f"{TABLE}: {page} still exists; remove either the file or its row")
        level, kind = ("##", "section") if row["anchor"] else ("#", "page")
        links = "".join(f"* {_as_seen_from(page, link)}\n" for link in _LINK.findall(row["links"]))
        sections.setdefault(page, []).append(f"{level} {row['heading']}\n\nThis {kind} has moved to:\n\n{links}")
    return {page: "\n".join(texts) for page, texts in sections.items()}


def _as_seen_from(page: Path, link: str) -> str:
    return contents.LINK.sub(
        lambda target: os.path.relpath(TABLE.parent / target["path"], page.parent) + (target["anchor"] or ""), link
    )
