"""The errors of `serve` and `status` when invalid options or variables prevent a start."""

import pytest

from tests.support.commands import run

pytestmark = pytest.mark.slow


@pytest.fixture
def directory(tmp_path, monkeypatch):
    monkeypatch.delenv("NOTIFY_SOCKET", raising=False)
    path = tmp_path / "node"
    made = run(path, "init", "--name", "test", "--node", "mx1", "--listen", "127.0.0.1:9777", "--no-firewall")
    assert made.returncode == 0, made.stderr
    return path


def status(directory):
    shown = run(directory, "status")
    return shown.stdout + shown.stderr


@pytest.mark.parametrize("typed", [["--hlep"], ["--deadline", "soon"]])
def test_usage_error_is_not_reported_as_a_failed_start(directory, typed):
    before = status(directory)
    assert run(directory, "serve", *typed).returncode == 2
    assert status(directory) == before


@pytest.mark.parametrize(
    ("variable", "value", "words"),
    [("RAFTCLUSTER_OPTIONS", "--hlep", ["--hlep"]), ("RAFTCLUSTER_DEADLINE", "soon", [])],
)
def test_status_reports_the_invalid_variable_that_prevented_startup(directory, monkeypatch, variable, value, words):
    monkeypatch.setenv(variable, value)
    assert run(directory, "serve", *words).returncode == 2
    monkeypatch.delenv(variable)
    assert value in status(directory)


def test_unassigned_address_error_suggests_the_listen_option(directory):
    refused = run(directory, "serve", "--policy", "none", "--nameserver", "none", "--listen", "203.0.113.77:9777")
    assert "with --listen" in refused.stderr


def test_address_with_a_shell_metacharacter_is_rejected(tmp_path):
    refused = run(tmp_path / "node", "init", "--name", "test", "--node", "mx1", "--advertise", "mx1;id:9777")
    assert refused.returncode == 2
    assert "without ;" in refused.stderr
