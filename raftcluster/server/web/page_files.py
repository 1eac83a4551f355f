"""The static files of the status page, assembled from `page/` and the parts that the extensions provide."""

from collections.abc import Mapping
from importlib.resources import files
from string import Template
from urllib.parse import quote

from raftcluster.extension import PagePart, Route


def core_files(parts: Mapping[str, PagePart]) -> dict[str, Route]:
    """Return the page's own files by URL path. `parts` maps each extension's name to its part of the page."""
    return {
        "/": _constant("text/html", _markup(parts)),
        "/page.css": _constant("text/css", _read("page.css")),
        "/page.js": _constant("text/javascript", _read("page.js")),
        "/parts.js": _constant("text/javascript", _read("parts.js")),
        "/elements.js": _constant("text/javascript", _read("elements.js")),
        "/icon.svg": _constant("image/svg+xml", _read("icon.svg")),
    }


def part_files(name: str, part: PagePart) -> dict[str, Route]:
    """Return the style sheet and the script of the extension `name`, by their paths."""
    found = {}
    if part.style:
        found[f"/{_stem(name)}.css"] = _constant("text/css", part.style)
    if part.script:
        found[f"/{_stem(name)}.js"] = _constant("text/javascript", part.script)
    return found


def _markup(parts: Mapping[str, PagePart]) -> str:
    styles = [f'<link rel="stylesheet" href="{_stem(name)}.css">' for name, part in parts.items() if part.style]
    scripts = [f'<script type="module" src="{_stem(name)}.js"></script>' for name, part in parts.items() if part.script]
    return Template(_read("index.html")).substitute(
        links="\n".join(styles + scripts),
        views="".join(part.view for part in parts.values()),
        cards="".join(part.cards for part in parts.values()),
    )


def _stem(name: str) -> str:
    """Return an extension's name, quoted for use in a URL."""
    return quote(name, safe="")


def _read(name: str) -> str:
    return (files("raftcluster.server.web") / "page" / name).read_text("utf-8")


def _constant(content_type: str, text: str) -> Route:
    async def body() -> str:
        return text

    return Route(content_type, body)
