"""Detection of misspelled environment variables by `serve`."""

import re
from pathlib import Path

import pytest

from raftcluster.cli.serve import serve
from raftcluster.cli.variables import find_misspellings

OPTIONS = [str(each.name) for each in serve.params]
ROOT = Path(__file__).parents[2]


@pytest.mark.parametrize(
    ("variable", "meant"),
    [
        ("RAFTCLUSTER_FILES_DIR", "FILES"),
        ("RAFTCLUSTER_QUARANTIN", "QUARANTINE"),
        ("RAFTCLUSTER_QUARANTIN_ADDRESS", "QUARANTINE"),
        ("RAFTCLUSTER_NAMESERVER", "NAMESERVERS"),
        ("RAFTCLUSTER_SECRET", "SECRET_FILE"),
        ("RAFTCLUSTER_DATA_DIR", "DIR"),
        ("RAFTCLUSTER_WEB_PORT", "WEB"),
        ("RAFTCLUSTER_LOGLEVEL", "LOG_LEVEL"),
        ("RAFTCLUSTER_OPTION", "OPTIONS"),
        ("RAFTCLUSER_PEERS", "PEERS"),
        ("RAFT_CLUSTER_PEERS", "PEERS"),
        ("raftcluster_files", "FILES"),
    ],
)
def test_misspelled_variable_is_reported_with_a_suggestion(variable: str, meant: str) -> None:
    assert find_misspellings({variable: "1"}, OPTIONS) == {variable: f"RAFTCLUSTER_{meant}"}


@pytest.mark.parametrize("service", ["RAFTCLUSTER", "RAFTCLUSTER_WEB", "RAFTCLUSTER_PEERS", "RAFT_CLUSTER_POLICY"])
def test_kubernetes_service_variables_are_not_reported_as_misspelled(service: str) -> None:
    links = {
        "SERVICE_HOST": "192.0.2.1",
        "SERVICE_PORT": "9778",
        "SERVICE_PORT_WEB": "9778",
        "PORT": "tcp://192.0.2.1:9778",
        "PORT_9778_TCP": "tcp://192.0.2.1:9778",
        "PORT_9778_TCP_ADDR": "192.0.2.1",
        "PORT_9778_TCP_PORT": "9778",
        "PORT_9778_TCP_PROTO": "tcp",
    }
    assert find_misspellings({f"{service}_{name}": value for name, value in links.items()}, OPTIONS) == {}


def test_typo_check_ignores_empty_and_unrelated_variables() -> None:
    environment = {"RAFTCLUSTER_FILES_DIR": "", "CLUSTER_NAME": "a", "RAFT_PEERS": "b", "_RAFTCLUSTER_COMPLETE": "c"}
    assert find_misspellings(environment, OPTIONS) == {}


@pytest.mark.slow
def test_variables_used_in_the_repository_are_not_reported_as_misspelled() -> None:
    files = [ROOT / "run", ROOT / "setup.py", *(ROOT / "examples").rglob("*.yml")]
    for folder in ("raftcluster", "debian", "tests", "benchmarks"):
        files += (ROOT / folder).rglob("*.py")
    # These tests misspell on purpose, and the names in the system log are fields of the journal.
    others = ("test_variables.py", "test_serve.py", "system_log.py", "test_system_log.py")
    texts = [file.read_text() for file in files if file.name not in others]
    names = {name for text in texts for name in re.findall(r"\bRAFTCLUSTER_[A-Z_]+", text)}
    assert "RAFTCLUSTER_LOG_LIVES" in names
    assert find_misspellings(dict.fromkeys(names - {"RAFTCLUSTER_NODE_ID"}, "1"), OPTIONS) == {}
