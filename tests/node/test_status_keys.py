"""The keys of `raftcluster.status` where mypy does not check them: in the page's script, and in `get` and `in`."""

import re
from importlib.resources import files
from pathlib import Path
from typing import get_args, get_type_hints

import raftcluster
from raftcluster.status import AlarmRow, ClusterOverview, NodeStatus, OverviewRow, Presence, Rates, WaitingRow

SCRIPT = (files("raftcluster.server.web") / "page" / "page.js").read_text()
SCRIPT += (files("raftcluster.mail.greylist") / "web" / "script.js").read_text()
SCRIPT += (files("raftcluster.mail.quarantine") / "web" / "script.js").read_text()
ROWS = {
    "overview": [ClusterOverview],
    "status": [NodeStatus],
    "rates": [Rates],
    "own": [OverviewRow],
    "leader": [OverviewRow],
    "member": [OverviewRow],
    "each": [OverviewRow, AlarmRow, WaitingRow],
}
"""The script's names for rows. It reads `name.key`, or `{ key, ... }` as a parameter."""
OF_JAVASCRIPT = {
    "map",
}
OF_THE_PLOT = {"counts", "values"}


def keys(*rows: type) -> set[str]:
    return {key for row in rows for key in get_type_hints(row)}


def unknown_keys(script: str) -> set[str]:
    read = re.findall(rf"\b({'|'.join(ROWS)})\??\.(?=(\w+))", script)
    assert {name for name, _ in read} == ROWS.keys()
    unpacked = {key for each in re.findall(r"(?:\(|const )\{ ([\w, ]+) \}", script) for key in each.split(", ")}
    unknown = {key for name, key in read if key not in keys(*ROWS[name])} - OF_JAVASCRIPT
    return unknown | unpacked - keys(ClusterOverview, OverviewRow, AlarmRow) - OF_THE_PLOT - {"hash", "pathname"}


def test_status_page_does_not_reference_unknown_fields() -> None:
    assert unknown_keys(SCRIPT) == set()


def test_misspelled_key_in_the_status_page_is_detected() -> None:
    misspelt = SCRIPT.replace("status.certificate_days", "status.days").replace("round_trip }", "rtt }")
    assert unknown_keys(misspelt) == {"days", "rtt"}


def test_status_page_has_a_label_for_each_member_state() -> None:
    assert {"up", *re.findall(r'^  (\w+): \["', SCRIPT, re.MULTILINE)} == set(get_args(Presence))


def test_code_reads_only_declared_status_keys() -> None:
    package = Path(raftcluster.__file__).parent
    source = "".join(file.read_text() for part in ("cli", "node", "server") for file in (package / part).rglob("*.py"))
    asked = {a or b for a, b in re.findall(r'(?:status|status\(\)|before)\.get\("(\w+)"|"(\w+)" in status\b', source)}
    assert "certificate_days" in asked
    assert asked <= keys(NodeStatus)
