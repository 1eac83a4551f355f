"""Reads a feature's part of the status page from the files that are installed with it."""

from importlib.resources import files

from raftcluster.extension import PagePart


def read_page_part(package: str, *names: str) -> PagePart:
    """Read the named files in the package's folder `web`. Each is named after its field, as in `cards.html`."""
    folder = files(package) / "web"
    return PagePart(**{name.partition(".")[0]: (folder / name).read_text("utf-8") for name in names})
