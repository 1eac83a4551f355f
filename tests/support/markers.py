"""The markers that decide when a test runs, and which packages it gets. tests/README.md has the rule for choosing one.

A plain `pytest` runs the quick tests, which have no marker. Any selection also reaches those marked `slow`. Tests that
are marked `root` or `nightly` run only if their file, their marker or their part is named.
"""

import faulthandler
import fcntl
import importlib
import os
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from tests.support.checkout import ROOT
from tests.support.nightly_parts import PARTS

NEEDS_ROOT = ROOT / "tests/e2e"
LONG_TEST_SECONDS = 3600
"""The timeout of a test that names its part. Such a test may be a whole soak, or build the image of a distribution."""
CLEAN_UP_SECONDS = 600
CANNOT_RUN = pytest.StashKey[str]()
"""Why the selected tests cannot run."""
TEMPORARY_FOLDER = pytest.StashKey[str]()
"""The folder that `pytest_configure` has made. It is kept if a test fails."""
NEEDS_PREPARATION = 3
"""The exit code with which `./run` asks for root or for packages."""


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--part", choices=list(PARTS), help="select the tests of this part of the nightly run")
    parser.addoption(
        "--install", action="store_true", help="install what .ci/packages.txt lists for the selected tests"
    )


def is_plain(config: pytest.Config) -> bool:
    """Tell whether the command line selects no tests, and so asks for the quick ones."""
    selects = any(config.getoption(name, None) for name in ("markexpr", "keyword", "part", "lf"))
    return config.args_source is pytest.Config.ArgsSource.TESTPATHS and not selects


def named_paths(config: pytest.Config) -> set[Path]:
    """Return the files and folders on the command line. Like pytest, this follows no links."""
    return {Path(os.path.abspath(argument.partition("::")[0])) for argument in config.args}


def unwanted_markers(config: pytest.Config) -> set[str]:
    """Return the markers whose tests are left out, unless their file or their part is named."""
    if is_plain(config):
        return {"slow", "root", "nightly"}
    return {"root", "nightly"} - set(re.findall(r"\w+", config.option.markexpr))


@pytest.hookimpl(tryfirst=True)
def pytest_configure(config: pytest.Config) -> None:
    """Keep the user's name out of the quick tests' folders, because the path of a socket is limited to 107 bytes."""
    if is_plain(config) and not config.option.basetemp:
        config.option.basetemp = config.stash[TEMPORARY_FOLDER] = tempfile.mkdtemp(prefix="pytest-")


@pytest.hookimpl(trylast=True)
def pytest_sessionfinish(session: pytest.Session) -> None:
    if TEMPORARY_FOLDER in session.config.stash and not session.testsfailed:
        shutil.rmtree(session.config.stash[TEMPORARY_FOLDER], ignore_errors=True)


def pytest_report_header() -> str:
    return "Tests marked root or nightly are deselected, unless you name their file, their markers, or their --part."


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter, config: pytest.Config) -> None:
    if is_plain(config):
        terminalreporter.write_line(
            "These were the quick tests. `./run test slow`, `./run test root` and `./run nightly` run the others, "
            "and install what they need. See tests/README.md."
        )


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Do not import tests/e2e only to deselect all of it."""
    if collection_path != NEEDS_ROOT or config.option.part or "root" not in unwanted_markers(config):
        return None
    # pytest drops an argument that lies within another, so it asks about this folder even in `pytest tests tests/e2e`.
    return None if any(path.is_relative_to(NEEDS_ROOT) for path in named_paths(config)) else True


def part_of(item: pytest.Item) -> str | None:
    """Return the part of the nightly run that has this test, or None if it runs for each push."""
    return next((marker.kwargs["part"] for marker in item.iter_markers("nightly") if "part" in marker.kwargs), None)


def pytest_itemcollected(item: pytest.Item) -> None:
    """Add the markers that follow from the others, or from the folder."""
    if item.path.is_relative_to(NEEDS_ROOT):
        item.add_marker("root")
    if part_of(item):
        if not item.get_closest_marker("timeout"):
            item.add_marker(pytest.mark.timeout(LONG_TEST_SECONDS))
    elif item.get_closest_marker("nightly"):
        item.add_marker(pytest.mark.nightly(part="e2e" if item.get_closest_marker("root") else "library"))


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    named = named_paths(config)
    unwanted = unwanted_markers(config)
    # All tests in tests/e2e need root, so naming that folder, or one in it, asks for the marker `root`.
    folders = [path for path in named if path.is_relative_to(NEEDS_ROOT)]

    def is_selected(item: pytest.Item) -> bool:
        part = part_of(item)
        if part is not None and part not in PARTS:
            raise pytest.UsageError(f"{item.nodeid} would never run: its part must be one of {', '.join(PARTS)}")
        if config.option.part:
            return part == config.option.part
        excluding = unwanted & {marker.name for marker in item.iter_markers()}
        if any(map(item.path.is_relative_to, folders)):
            excluding.discard("root")
        return not excluding or item.path in named

    selected, deselected = [], []
    for item in items:
        (selected if is_selected(item) else deselected).append(item)
    config.hook.pytest_deselected(items=deselected)
    items[:] = selected


@pytest.hookimpl(tryfirst=True)
def pytest_collection_finish(session: pytest.Session) -> None:
    """Install the groups of .ci/packages.txt that are named after the selected tests' markers and parts."""
    if not session.config.option.install or session.config.option.collectonly:
        return
    markers = {marker.name for item in session.items for marker in item.iter_markers()}
    groups = (markers & {"slow", "nightly", "root"}) | set(filter(None, map(part_of, session.items)))
    if "root" in groups and os.geteuid() != 0:
        session.stash[CANNOT_RUN] = "Some of these tests need root. Run the same command as root."
    elif groups:
        with (ROOT / ".ci/packages.txt").open() as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)  # Each worker of xdist gets here.
            if subprocess.run([ROOT / "run", "prepare", *sorted(groups)], stdout=sys.stderr).returncode:
                session.stash[CANNOT_RUN] = "The packages for these tests are not installed, see above."
        importlib.invalidate_caches()


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    if reason := item.session.stash.get(CANNOT_RUN, ""):
        if not hasattr(item.config, "workerinput"):  # xdist would report the exit of a worker as a crash.
            pytest.exit(reason, NEEDS_PREPARATION)
        item.session.shouldfail = reason
        pytest.fail(reason, pytrace=False)
    _postpone_faulthandler(item)


def _postpone_faulthandler(item: pytest.Item) -> None:
    """Postpone `faulthandler_timeout` for a test whose own timeout is longer. It would otherwise end the process."""
    marker = item.get_closest_marker("timeout")
    if marker and marker.args[0] > float(item.config.getini("faulthandler_timeout")):
        faulthandler.dump_traceback_later(marker.args[0] + CLEAN_UP_SECONDS, exit=True, file=sys.__stderr__)
