"""The hooks of MkDocs, which make the manual's Markdown work in the site as it does in the repository.

A link that leaves docs/ has no public address to lead to. So the file behind it becomes a page of the site, below
repository/: a Markdown file as it is, a source file as one block of code, and a folder as a list.
"""

import html
import json
import posixpath
import re
from itertools import cycle
from pathlib import Path

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files
from mkdocs.structure.pages import Page
from pygments.lexers import find_lexer_class_for_filename

from docs.generators import reference
from docs.generators.anchors import Anchors
from docs.site import contents
from docs.site.contents import DOCS, LINK, ROOT, entries, is_in_manual, linked_paths, target

OUTSIDE = "repository"
PICTURES = (".png", ".svg")
STYLE = DOCS / "site" / "manual.css"
SOURCE_SETTINGS = "---\nsearch:\n  exclude: true\nhide: [navigation, toc]\n---\n"
"""The page of a source file or of a folder is left out of the search, and gets the whole width of the window."""
SEARCH_STARTER = "assets/instead-of-iframe-worker.js"
"""With "iframe-worker" in this name, the theme's plugin `offline` does not load that library from the internet."""
SEARCH_STARTER_CODE = """\
// A page that was opened as a file may not start a worker from another file, but it may start one from a text.
if (location.protocol === "file:") {
  const source = new Blob([%s], {type: "text/javascript"});
  window.Worker = class extends Worker {
    constructor() { super(URL.createObjectURL(source)); }
  };
}
"""
UNUSED_ASSETS = re.compile(r"assets/javascripts/lunr/.*|assets/.*\.map")
"""The theme's search for other languages than English, and its source maps."""


def on_startup(command: str, dirty: bool) -> None:
    """Write the pages that are made from the code."""
    reference.write()


def on_files(files: Files, config: MkDocsConfig) -> Files:
    """Add the linked files, the style and the start of the search. Drop what the site never loads."""
    linked = linked_paths()
    for path in linked:
        files.append(File.generated(config, _place(path), content=_content(path, linked)))
    files.append(File.generated(config, f"assets/{STYLE.name}", abs_src_path=str(ROOT / STYLE)))
    [worker] = [file for file in files if re.fullmatch(r"assets/javascripts/workers/search.*\.js", file.src_uri)]
    starter = SEARCH_STARTER_CODE % json.dumps(worker.content_string)
    files.append(File.generated(config, SEARCH_STARTER, content=starter))
    return Files(file for file in files if not UNUSED_ASSETS.fullmatch(file.src_uri))


def on_page_markdown(markdown: str, page: Page, config: MkDocsConfig, files: Files) -> str:
    """Give the page GitHub's anchors, and point its links to the places that their targets have in the site."""
    anchors = Anchors()
    config.mdx_configs["toc"]["slugify"] = lambda heading, separator: anchors.add(heading)
    if page.file.generated_by:
        return markdown  # `on_files` has changed the links already.
    path = DOCS / page.file.src_uri
    return _with_links_of_site(path, contents.markdown(path))


def on_page_content(content: str, page: Page, config: MkDocsConfig, files: Files) -> str:
    """Name the column in each cell of a wide table. On a phone, the style shows these names in place of the head."""
    return re.sub(r"<table>.*?</table>", lambda table: _with_column_names(table[0]), content, flags=re.DOTALL)


def _with_column_names(table: str) -> str:
    heads = re.findall(r"<th\b[^>]*>(.*?)</th>", table)
    if len(heads) < 3:
        return table
    names = cycle(html.escape(html.unescape(re.sub(r"<[^>]*>", "", head))) for head in heads)
    return re.sub(r"<td\b", lambda _: f'<td data-column="{next(names)}"', table)


def _place(path: Path) -> str:
    """Return the name that a file or folder of the repository has among the sources of the site."""
    if path == DOCS:
        return "index.md"
    if is_in_manual(path):
        return path.relative_to(DOCS).as_posix()
    if (ROOT / path).is_dir():
        return f"{OUTSIDE}/{path}/index.md"
    return f"{OUTSIDE}/{path}" if path.suffix in (".md", *PICTURES) else f"{OUTSIDE}/{path}.md"


def _link(origin: Path, path: Path) -> str:
    return posixpath.relpath(_place(path), posixpath.dirname(_place(origin)) or ".")


def _with_links_of_site(origin: Path, text: str) -> str:
    def changed(link: re.Match[str]) -> str:
        path = target(origin, link["path"])
        if path is None:
            return link[0]  # This is either code or a broken link, and MkDocs reports a broken link.
        return _link(origin, path) + (link["anchor"] or "")

    return LINK.sub(changed, text)


def _content(path: Path, linked: list[Path]) -> str | bytes:
    file = ROOT / path
    if file.is_dir():
        return _folder_page(path, linked)
    if path.suffix in PICTURES:
        return file.read_bytes()
    if path.suffix == ".md":
        return _with_links_of_site(path, contents.markdown(path))
    return _source_page(path)


def _folder_page(folder: Path, linked: list[Path]) -> str:
    lines = [f"# `{folder}/`", "", "This folder of the repository holds:", ""]
    for entry in entries(folder):
        name = f"`{entry.name}/`" if (ROOT / entry).is_dir() else f"`{entry.name}`"
        lines.append(f"* [{name}]({_link(folder, entry)})" if entry in linked else f"* {name}")
    return SOURCE_SETTINGS + "\n".join(lines)


def _source_page(path: Path) -> str:
    text = (ROOT / path).read_text()
    lexer = find_lexer_class_for_filename(path.name)
    language = lexer.aliases[0] if lexer else "text"
    fence = "`" * (3 + max(map(len, re.findall("`+", text)), default=0))
    return f"{SOURCE_SETTINGS}# `{path}`\n\n{fence}{language}\n{text.rstrip()}\n{fence}\n"
