"""`./run check` chooses the tests that are nearest to a change."""

from pathlib import Path

import pytest

from tests.changed import selection

TESTS = {
    "tests/storage/test_log.py": "",
    "tests/storage/test_crashes.py": "from raftcluster.storage import (\n    disk,\n    log,\n)",
    "tests/node/test_start.py": "from raftcluster.storage.log import Log\nfrom raftcluster.codec import encode",
    "tests/mail/test_lists.py": 'from tests.support.dns import Server\nROOT / "docs/mail/lists.md"',
    "tests/house/test_docs.py": "",
}


@pytest.mark.parametrize(
    ("changed", "expected"),
    [
        ("storage/log.py", ["test_crashes", "test_log"]),
        ("storage/log.pxi", ["test_crashes", "test_log"]),
        ("raftcluster/codec.py", ["test_start"]),
        ("raftcluster/mail/policy/unnamed.py", ["test_lists"]),
        ("tests/support/dns.py", ["test_lists"]),
        ("tests/node/test_start.py", ["test_start"]),
        ("tests/node/test_deleted.py", []),
        ("docs/mail/lists.md", ["test_docs", "test_lists"]),
    ],
)
def test_the_nearest_tests_are_chosen(changed, expected):
    chosen = selection.tests_of([Path(changed)], {Path(name): text for name, text in TESTS.items()})
    assert [each.stem for each in chosen] == expected
