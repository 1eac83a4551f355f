"""The manual's pages that past releases refer to still exist, at least as redirects."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from docs.generators import python_page
from docs.site import contents, redirects
from tests.support import checkout
from tests.support.markdown_links import anchors

NAMED = {
    "0.1": """
        alarms.md configuration.md divergences.md embedding.md events.md exit-codes.md five-minutes.md guarantees.md
        installing.md logs-and-events.md logs.md mapping.md monitoring.md moving-in.md operate.md operations.md
        performance.md quickstart.md reference/events.md reference/settings.md report.md
    """,
    "0.2": """
        files.md forming.md help-desk.md install.md#the-service objects.md operate.md#rejoin quarantine.md
        reference/python.md upgrade.md
    """,
    "0.3": """
        cluster/alarms.md cluster/monitoring.md cluster/repair.md cluster/roster.md cluster/two-hosts.md index.md
        mail/mail-log.md mail/moving-in.md mail/quarantine.md mail/quickstart.md mail/report.md mail/shared-tables.md
        python/examples.md python/extensions.md reference/exit-codes.md reference/mail-log.md
    """,
    "0.4": """
        reference/json.md
    """,
    "0.6": """
        reference/alarms.md
    """,
    "0.7": """
        contributing/compatibility.md reference/limits.md
    """,
    "0.8": """
        cluster/install.md#ports-and-firewall cluster/upgrade.md#hosts-with-two-installations
        contributing/greylist-rules.md mail/lists.md reference/state-machines.md#a-command-that-never-returns
    """,
    "1.0": """
        mail/digest.md
    """,
}
"""Paths below docs/, by the first release that names them in its code, its examples, its man pages or its metadata.

The Debian packages of 0.1 and 0.2 have a changelog but no manual, so the links of that changelog count, too. Later
packages hold the pages that their changelog links to.
"""
HEAD = "| old path | heading | now in |\n|---|---|---|\n"


@pytest.fixture
def table(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The path of the table of moved pages in an empty manual."""
    monkeypatch.setattr(contents, "ROOT", tmp_path)
    (tmp_path / contents.DOCS).mkdir()
    return tmp_path / redirects.TABLE


def test_manual_pages_referenced_by_past_releases_exist() -> None:
    links = [link for text in NAMED.values() for link in text.split()]
    assert [link for link in links if not _exists(link)] == [], "see docs/contributing/compatibility.md#paths-of-pages"


@pytest.mark.slow
def test_pages_that_the_code_names_are_listed_before_their_release() -> None:
    sources = "".join(checkout.sources(*checkout.LIBRARY, "examples").values())
    listed = {link.partition("#")[0] for text in NAMED.values() for link in text.split()}
    assert set(re.findall(r"docs/([\w/-]+\.md)", sources)) <= listed, "add them to NAMED, under the next version"


def test_redirect_links_to_every_successor_relative_to_the_old_path(table: Path) -> None:
    table.write_text(
        HEAD + "| `docs/mail/old.md` | Old | [A](mail/a.md#top), [B](../b.md) |\n"
        "| `docs/mail/old.md#part` | Part | [C](c.md) |\n"
    )
    expected = (
        "# Old\n\nThis page has moved to:\n\n* [A](a.md#top)\n* [B](../../b.md)\n\n"
        "## Part\n\nThis section has moved to:\n\n* [C](../c.md)\n"
    )
    assert redirects.pages() == {Path("docs/mail/old.md"): expected}


def test_row_without_a_link_is_refused(table: Path) -> None:
    table.write_text(HEAD + "| `docs/old.md` | Old | new.md |\n")
    with pytest.raises(ValueError, match=r"but found .*docs/old\.md"):
        redirects.pages()


def test_redirect_cannot_replace_an_existing_page(table: Path) -> None:
    table.write_text(HEAD + "| `docs/old.md` | Old | [New](new.md) |\n")
    table.with_name("old.md").touch()
    with pytest.raises(ValueError, match=r"docs/old\.md still exists"):
        redirects.pages()


def _exists(link: str) -> bool:
    path, _, anchor = link.partition("#")
    page = checkout.ROOT / "docs" / path
    if page == python_page.INDEX:
        return True  # It is generated for the site and the package, and is not committed.
    text = page.read_text() if page.is_file() else redirects.pages().get(contents.DOCS / path)
    return text is not None and (not anchor or anchor in anchors(text))
