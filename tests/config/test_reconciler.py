"""Functions that apply the configuration, and the reports of their progress."""

from collections.abc import Iterator, Mapping
from typing import Any

import pytest

from raftcluster.codec import Value
from raftcluster.config import machine as config_machine
from raftcluster.config import reconciler
from raftcluster.config.api import Config
from raftcluster.config.machine import ConfigMachine
from raftcluster.errors import Rejected, Unavailable
from tests.support.builders import make_config
from tests.support.helpers import eventually, no_more_threads
from tests.support.local_host import LocalHost, MemoryRows
from tests.support.parts import backend_of, closing_part


@pytest.fixture
def host(monkeypatch: pytest.MonkeyPatch) -> LocalHost:
    monkeypatch.setattr(reconciler, "RETRY_SECONDS", 0.01)
    return LocalHost([ConfigMachine()])


@pytest.fixture
def config(host: LocalHost) -> Iterator[Config]:
    config = make_config(host, MemoryRows())
    yield config
    backend_of(config).close()


class RecordingCallback:
    """A function of the embedding program."""

    def __init__(self) -> None:
        self.seen: list[tuple[dict[str, Value], int]] = []
        self.broken = ""

    def __call__(self, values: Mapping[str, Value], revision: int) -> None:
        if self.broken:
            raise OSError(self.broken)
        self.seen.append((dict(values), revision))


def reported(config: Config) -> list[tuple[int, str]]:
    return [(each.revision, each.problem) for each in config.reports()]


def test_callback_receives_values_with_node_overrides_applied(host: LocalHost, config: Config) -> None:
    config.set("mail/limit", 5)
    callback = RecordingCallback()
    config.apply("mail/", callback)
    eventually(lambda: reported(config) == [(1, "")])
    config.set("mail/limit", 7, node=host.name)
    config.set("mail/limit", 9, node="mx9")
    config.set("elsewhere", 1)
    eventually(lambda: reported(config) == [(4, "")])
    assert callback.seen[0] == ({"mail/limit": 5}, 1)
    assert callback.seen[-1][0] == {"mail/limit": 7}
    assert [each for each, _ in callback.seen].count({"mail/limit": 7}) == 1, (
        "what has not changed is not applied again"
    )


def test_callback_registration_can_be_retried_after_thread_exhaustion(config: Config) -> None:
    """A thread that cannot start raises at each registration, until one can."""
    callback = RecordingCallback()
    config.set("mail/limit", 5)
    with no_more_threads(), pytest.raises(RuntimeError):
        config.apply("mail/", callback)
    config.apply("mail/", callback)
    eventually(lambda: reported(config) == [(1, "")])


def test_callback_error_is_reported_until_a_retry_succeeds(config: Config) -> None:
    config.set("mail/limit", 5)
    callback = RecordingCallback()
    config.apply("mail/", callback)
    eventually(lambda: reported(config) == [(1, "")])
    callback.broken = "disk full"
    config.set("mail/limit", 6)
    eventually(lambda: reported(config) == [(1, "mail/: OSError: disk full")])
    callback.broken = ""
    eventually(lambda: reported(config) == [(2, "")])
    assert callback.seen[-1] == ({"mail/limit": 6}, 2)


def test_invalid_unicode_in_a_callback_error_is_escaped(config: Config) -> None:
    """A file name that is not UTF-8 cannot be packed."""
    config.set("mail/limit", 5)
    callback = RecordingCallback()
    callback.broken = "no such file: \udcff"
    config.apply("mail/", callback)
    eventually(lambda: reported(config) == [(0, "mail/: OSError: no such file: \\udcff")])


def test_node_does_not_report_a_revision_as_applied_if_a_callback_fails(config: Config) -> None:
    good, bad = RecordingCallback(), RecordingCallback()
    bad.broken = "no"
    config.set("a/x", 1)
    config.apply("a/", good)
    config.apply("b/", bad)
    eventually(lambda: reported(config) == [(0, "b/: OSError: no")])
    assert good.seen == [({"a/x": 1}, 1)]


def test_callback_does_not_receive_stale_values_at_startup(
    host: LocalHost, config: Config, monkeypatch: pytest.MonkeyPatch
) -> None:
    config.set("a/x", 1)
    monkeypatch.setattr(reconciler, "CONFIG_CATCH_UP_SECONDS", 600.0)
    query, attempts = host.query, []

    def trailing(machine: str, read: Any, *, consistency: Any = "local", deadline: float = 2.0) -> Any:
        if consistency == "linearizable":
            attempts.append(None)
            if len(attempts) == 1:
                raise Unavailable("no leader is known")
            config.set("a/x", 2)
        return query(machine, read)

    monkeypatch.setattr(host, "query", trailing)
    callback = RecordingCallback()
    with closing_part(make_config(host, MemoryRows())) as started:
        started.apply("a/", callback)
        assert eventually(lambda: callback.seen) == [({"a/x": 2}, 2)]


def test_applied_revision_is_reported_when_the_quorum_returns(
    host: LocalHost, config: Config, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(reconciler, "CONFIG_CATCH_UP_SECONDS", 0.01)
    config.set("a/x", 1)
    host.failure = Unavailable("no quorum")
    callback = RecordingCallback()
    config.apply("a/", callback)
    eventually(lambda: host.proposals >= 3)
    assert reported(config) == []
    host.failure = None
    eventually(lambda: reported(config) == [(1, "")])
    assert len(callback.seen) == 1


@pytest.mark.parametrize(
    "report",
    [["", "mx1", 0, ""], ["n1", "mx1", 9, ""], ["n1", "mx1", -1, ""], ["n1", "mx1", False, ""], ["n1", "", 0, 5]],
)
def test_malformed_progress_reports_are_rejected(host: LocalHost, report: list[Any]) -> None:
    with pytest.raises(Rejected):
        host.propose("config", ["report", *report])


def test_only_the_most_recent_node_reports_are_kept(
    host: LocalHost, config: Config, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(config_machine, "CONFIG_REPORTS", 3)
    for number in range(5):
        host.now += 1
        host.propose("config", ["report", f"n{number}", f"mx{number}", 0, ""])
    assert [each.node for each in config.reports()] == ["mx2", "mx3", "mx4"]
