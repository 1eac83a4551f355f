"""The format of a scenario that compares raftcluster with postgrey, and a real postgrey that is configured for it."""

import os
import shutil
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from types import MappingProxyType
from typing import Any, Final, NamedTuple

from tests.support.children import Child
from tests.support.helpers import eventually, free_ports
from tests.support.policy_client import PolicyClient

START_SECONDS: Final = 60.0
USER: Final = "postgrey"
BOTH_AT: Final = ("--delay=180", "--retry-window=48h", "--max-age=36")
"""postgrey, set to our defaults."""


class Step(NamedTuple):
    """A request after `seconds`, and each server's expected answer: pass, defer, or header (pass with X-Greylist)."""

    seconds: float
    postgrey: str
    ours: str
    mail: dict[str, str]


class Row(NamedTuple):
    """The scenario for one feature: its requests, and the settings of both servers."""

    steps: list[Step]
    flags: tuple[str, ...] = ()
    """postgrey's command-line options."""
    settings: Mapping[str, Any] = MappingProxyType({})
    lists: tuple[tuple[str, str, str], ...] = ()
    files: Mapping[str, str] = MappingProxyType({})
    """postgrey's lists, by option."""
    why: str = ""
    """The reason why the answers differ, if they do."""


@contextmanager
def postgrey(row: Row, log: Path | None = None) -> Iterator[PolicyClient]:
    directory = Path(tempfile.mkdtemp(prefix="postgrey-"))
    child = None
    try:
        directory.chmod(0o755)
        (port,) = free_ports(1)
        command = ["postgrey", *BOTH_AT, *row.flags, f"--inet=127.0.0.1:{port}", f"--dbdir={directory}"]
        for option in ("--whitelist-clients", "--whitelist-recipients"):
            file = directory / option.strip("-")
            file.write_text(row.files.get(option, ""))
            command.append(f"{option}={file}")
        if os.getuid() == 0:
            shutil.chown(directory, USER, USER)
            command += [f"--user={USER}", f"--group={USER}"]
        child = Child("postgrey", command, log or directory.with_suffix(".log"))
        found: list[PolicyClient] = []

        def connected() -> bool:
            child.alive()
            try:
                found.append(PolicyClient(f"inet:127.0.0.1:{port}"))
            except OSError:
                return False
            return True

        eventually(connected, START_SECONDS, "postgrey listens")
        with found[0] as client:
            yield client
    finally:
        if child is not None:
            child.kill()  # postgrey misses about one SIGTERM in ten.
        shutil.rmtree(directory)
        directory.with_suffix(".log").unlink(missing_ok=True)
