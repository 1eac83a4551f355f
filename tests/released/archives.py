"""The archives in which a release has left a data directory, unpacked for a test."""

import json
import tarfile
import time
from pathlib import Path
from typing import Any

import pytest

import raftcluster
from tests.released.releases import recorded_file
from tests.support.helpers import free_ports


def unpack(release: str, name: str, folder: Path) -> Path:
    """Put an archive's files into `folder`; the node listens at a port that is free here."""
    with tarfile.open(recorded_file(release, name)) as archive:
        archive.extraction_filter = getattr(tarfile, "data_filter", None)  # Debian 12's Python has none.
        archive.extractall(folder)
    raftcluster.readdress(folder / "data", listen=("127.0.0.1", free_ports(1)[0]))
    return folder


def state_at_its_time(folder: Path, monkeypatch: pytest.MonkeyPatch) -> dict[str, Any]:
    """Return what a reader must find in an unpacked archive, and set the clock back to when that was made."""
    content = json.loads((folder / "expected.json").read_text())
    now = time.time
    now_ns = time.time_ns
    past_ns = now_ns() - int(content["made"] * 1e9)
    monkeypatch.setattr(time, "time", lambda: now() - past_ns / 1e9)
    monkeypatch.setattr(time, "time_ns", lambda: now_ns() - past_ns)
    state: dict[str, Any] = content["state"]
    assert all(state.values()), "something of everything"
    return state
