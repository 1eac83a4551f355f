"""All pages of the reference that are made from the code.

The short ones are committed, so that a reader of the repository has them. The long ones, about the commands and the
Python names, are ignored by git. The site and the Debian package write all of them before they are built.
docs/site/contents.py says how a committed page links to a long one.
"""

from pathlib import Path

from docs.generators import (
    alarms_page,
    cli_page,
    events_page,
    exit_codes_page,
    limits_page,
    logs_page,
    metrics_page,
    python_page,
    settings_page,
    unit_file,
)
from raftcluster.cli.main import main


def committed_pages() -> dict[Path, str]:
    """Return the text of each short page, and of the unit that the page on installing names."""
    generators = (alarms_page, events_page, exit_codes_page, limits_page, logs_page, metrics_page, settings_page)
    pages = {module.PAGE: module.page() for module in generators}
    return pages | {unit_file.FILE: unit_file.text()}


def built_pages() -> dict[Path, str]:
    """Return the text of each long page."""
    return {cli_page.PAGE: cli_page.page(main)} | python_page.pages()


def write() -> None:
    """Write the pages that have changed, and delete those of areas that no longer exist."""
    texts = committed_pages() | built_pages()
    python_page.FOLDER.mkdir(exist_ok=True)
    for outdated in set(python_page.FOLDER.glob("*.md")) - set(texts):
        outdated.unlink()
    for file, text in texts.items():
        if not file.exists() or file.read_text() != text:
            file.write_text(text)
