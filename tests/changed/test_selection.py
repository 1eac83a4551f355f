"""`./run check` chooses the tests that are nearest to a change, and those that cover it indirectly."""

from pathlib import Path

import pytest

from tests.changed import selection
from tests.support.checkout import ROOT

TESTS = {
    "tests/storage/test_log.py": "",
    "tests/storage/test_crashes.py": "from raftcluster.storage import (\n    disk,\n    log,\n)",
    "tests/node/test_start.py": "from raftcluster.storage.log import Log\nfrom raftcluster.codec import encode",
    "tests/mail/test_lists.py": 'from tests.support.dns import Server\nROOT / "docs/mail/lists.md"',
    "tests/conventions/test_docs.py": "",
}
OF_THE_CHECKOUT = {file.relative_to(ROOT): "" for file in ROOT.glob("tests/**/test_*.py")}
"""Their texts are left out, so that none is chosen for what it imports."""


@pytest.mark.parametrize(
    ("changed", "expected"),
    [
        ("storage/log.py", ["test_docs", "test_crashes", "test_log"]),
        ("storage/log.pxi", ["test_docs", "test_crashes", "test_log"]),
        ("raftcluster/codec.py", ["test_docs", "test_start"]),
        ("raftcluster/mail/policy/unnamed.py", ["test_docs", "test_lists"]),
        ("tests/support/dns.py", ["test_lists"]),
        ("tests/node/test_start.py", ["test_start"]),
        ("tests/node/test_deleted.py", []),
        ("docs/mail/lists.md", ["test_docs", "test_lists"]),
    ],
)
def test_changing_a_file_selects_the_tests_that_refer_to_it(changed, expected):
    chosen = selection.tests_of([Path(changed)], {Path(name): text for name, text in TESTS.items()})
    assert [each.stem for each in chosen] == expected


@pytest.mark.slow
@pytest.mark.parametrize(
    ("changed", "expected"),
    [
        ("raftcluster/mail/greylist/machine/settings.py", "released/test_replicated.py"),
        ("raftcluster/mail/greylist/machine/settings.py", "server/test_call_tables.py"),
        ("raftcluster/mail/greylist/machine/batch.pxi", "native/test_check_batch.py"),
        ("raftcluster/mail/greylist/any/folder/file.py", "mail/weeks/test_weeks.py"),
        ("raftcluster/consensus/pysyncobj_adapter.py", "simulation/test_simulation.py"),
        ("raftcluster/mail/files/remote.py", "server/test_rights.py"),
        ("storage/segment.py", "released/test_stored.py"),
        ("cli/serve.py", "released/test_surface.py"),
    ],
)
def test_selection_includes_tests_that_cover_the_changed_file_indirectly(changed: str, expected: str) -> None:
    assert Path("tests", expected) in selection.tests_of([Path(changed)], OF_THE_CHECKOUT)


@pytest.mark.parametrize(
    "changed", ["cli/serve.py", "raftcluster/consensus/DESIGN.md", "tests/simulation/test_soak.py"]
)
def test_selection_excludes_the_simulation_for_unrelated_changes(changed: str) -> None:
    assert Path("tests/simulation/test_simulation.py") not in selection.tests_of([Path(changed)], OF_THE_CHECKOUT)


@pytest.mark.parametrize(
    ("changed", "expected"),
    [
        ("raftcluster/status.py", ["test_running", "test_status"]),
        ("raftcluster/node/status.py", ["test_running", "test_status"]),
        ("cli/status_screen.py", ["test_running", "test_status"]),
        ("raftcluster/mail/greylist/explain/explanation.py", ["test_explaining"]),
        ("raftcluster/mail/report/tables.py", ["test_explaining"]),
        ("raftcluster/mail/maillog/postgrey.py", ["test_importing"]),
        ("storage/segment.py", []),
    ],
)
def test_changing_a_cli_module_selects_the_tests_that_use_it(changed: str, expected: list[str]) -> None:
    tests = {
        Path("tests/cli/test_status.py"): "from raftcluster.cli.status_screen import watch_screen",
        Path("tests/cli/test_running.py"): 'run("status", "--json")',
        Path("tests/cli/test_explaining.py"): 'run(["greylist", "explain"])["status"]',
        Path("tests/cli/test_importing.py"): "from raftcluster.cli.records import logs",
    }
    assert [each.stem for each in selection.tests_of([Path(changed)], tests)] == expected


@pytest.mark.parametrize("name", selection.CALLED_FOR)
def test_paths_in_selection_rules_exist(name: str) -> None:
    rule = selection.CALLED_FOR[name]
    assert [path for path in f"{rule.places} {rule.tests}".split() if not (ROOT / path).exists()] == []
