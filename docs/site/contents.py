"""What belongs to the manual: the files in docs/, and the files of the repository that its links lead to.

The site and the Debian package both take their files from here. All paths are relative to the repository.

The long pages of the reference are generated, and are not committed. So a committed page links to the source file that
has the same text in its docstrings, and names the generated page in the link's title:

    [`serve`](../../cli/serve.py "reference/cli.md#serve")

The site and the package have the generated pages, so there the link leads to the page in its title.
"""

import os
import re
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).parents[2]
DOCS = Path("docs")
TOOLS = (DOCS / "generators", DOCS / "site")
"""The folders in docs/ that make the manual, and are no part of it."""
ALWAYS = (Path("CHANGELOG.md"), Path("CONTRIBUTING.md"), Path("examples"))
"""These belong to the manual even if no page links to them. A folder belongs to it with everything in it."""
LINK = re.compile(r"(?<=\]\()(?P<path>[^\s():#]+)(?P<anchor>#[^\s()]*)?(?=\))")
"""The target of a relative link in Markdown."""
LINK_TO_REFERENCE = re.compile(r'(?<=\]\()[^\s()]+ "(?P<page>reference/[^\s"]+)"(?=\))')
"""The target and the title of a link that stands for a generated page. The title is relative to docs/."""


def is_in_manual(path: Path) -> bool:
    """Return whether `path` is one of the manual's own files or folders."""
    return path.is_relative_to(DOCS) and not any(path.is_relative_to(folder) for folder in TOOLS)


def own_files() -> list[Path]:
    """Return the pages and pictures in docs/."""
    return [path for path in _tree(DOCS) if is_in_manual(path) and (ROOT / path).is_file()]


def linked_paths() -> list[Path]:
    """Return the other files and folders that a reader reaches by following links, in one step or several."""
    found = {path for start in ALWAYS for path in _tree(start)}
    unread = [*own_files(), *found]
    while unread:
        page = unread.pop()
        if page.suffix != ".md":
            continue
        for link in LINK.finditer(markdown(page)):
            path = target(page, link["path"])
            if path is not None and path not in found and not is_in_manual(path):
                found.add(path)
                unread.append(path)
    return sorted(found)


def markdown(page: Path) -> str:
    """Return the text that `page` has in the site and in the package, where links lead to the generated reference."""
    text = (ROOT / page).read_text()
    return LINK_TO_REFERENCE.sub(lambda link: os.path.relpath(DOCS / link["page"], page.parent), text)


def target(page: Path, link: str) -> Path | None:
    """Return the file or folder that a link on `page` leads to, or None if the repository has no such thing."""
    path = Path(os.path.normpath(page.parent / link))
    is_inside = not path.is_absolute() and ".." not in path.parts
    return path if is_inside and (ROOT / path).exists() else None


def entries(folder: Path) -> list[Path]:
    """Return what lies directly in `folder`, without hidden files and Python's caches."""
    names = sorted(each.name for each in (ROOT / folder).iterdir())
    return [folder / name for name in names if name != "__pycache__" and not name.startswith(".")]


def _tree(path: Path) -> Iterator[Path]:
    yield path
    if (ROOT / path).is_dir():
        for entry in entries(path):
            yield from _tree(entry)
