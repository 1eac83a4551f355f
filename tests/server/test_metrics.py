"""The latency histograms, and the collector for an application's own registry."""

import asyncio
import inspect
import subprocess
import sys
import textwrap
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from prometheus_client import CollectorRegistry, generate_latest

import raftcluster
from raftcluster import Client, Mail, MetricsCollector, Refusal, Rejected, Service, Worker
from raftcluster.config.machine import ConfigMachine
from raftcluster.extension import Extension, Metric
from raftcluster.storage import log
from raftcluster.testing import Cluster
from raftcluster.transport.link import Link
from tests.support.helpers import eventually, free_ports

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]

SLOW_SECONDS = 0.1
"""The bound of a bucket. Each injected delay exceeds it."""


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    """Two voters, so that each command needs both disks and the link."""
    with Cluster(2, replay=False) as running:
        yield running


def registry_of(*sources: Any) -> CollectorRegistry:
    registry = CollectorRegistry(auto_describe=True)
    registry.register(MetricsCollector(*sources))
    return registry


def value(registry: CollectorRegistry, name: str, **labels: str) -> float:
    found = registry.get_sample_value(f"raftcluster_{name}", {"cluster": "test", "node": "mx0", **labels})
    assert found is not None, name
    return found


def slow_counts(collector: MetricsCollector) -> dict[str, float]:
    """Return the number of observations above `SLOW_SECONDS` in each histogram."""
    counts = {}
    for metric in collector.collect():
        if metric.type == "histogram":
            buckets = {sample.labels.get("le"): sample.value for sample in metric.samples}
            name = metric.name.removeprefix("raftcluster_").removesuffix("_duration_seconds")
            counts[name] = buckets["+Inf"] - buckets[str(SLOW_SECONDS)]
    return counts


def delayed(function: Callable[..., Any]) -> Callable[..., Any]:
    def call(*arguments: Any) -> Any:
        time.sleep(1.1 * SLOW_SECONDS)  # noqa: TID251 - The delay is the fault.
        return function(*arguments)

    return call


@pytest.mark.parametrize(
    ("owner", "function", "expected"),
    [
        pytest.param(log, "_write_at", {"command", "log_fsync"}, id="disk"),
        pytest.param(ConfigMachine, "apply", {"command", "apply"}, id="command"),
        pytest.param(Link, "send", {"command"}, id="network"),
    ],
)
def test_latency_metrics_show_which_stage_is_slow(
    cluster: Cluster, owner: object, function: str, expected: set[str]
) -> None:
    collector = MetricsCollector(cluster[0])

    def shows_nowhere_else() -> bool:
        before = slow_counts(collector)
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(owner, function, delayed(getattr(owner, function)))
            cluster[0].config.set("key", time.time(), deadline=30)
        slow = {name for name, count in slow_counts(collector).items() if count > before[name]}
        assert slow >= expected
        return slow == expected

    # A busy host can slow down the other steps too, but it cannot hide the fault.
    eventually(shows_nowhere_else)


@pytest.mark.parametrize("is_worker", [False, True], ids=["node", "worker"])
@pytest.mark.parametrize("is_exempt", [False, True], ids=["greylisted", "exempt"])
def test_greylist_latency_is_recorded_once_per_mail(cluster: Cluster, is_worker: bool, is_exempt: bool) -> None:
    source = cluster.worker(0) if is_worker else cluster[0]
    greylist = source.greylist
    registry = registry_of(source)
    mail = Mail("192.0.2.7", None, "anna@example.net", "ben@example.org", None, is_exempt)
    fields = {name: getattr(mail, name) for name in ("client", "sender", "recipient", "authenticated")}
    answers: list[object] = []
    before = value(registry, "greylist_check_duration_seconds_count")

    answers.append(greylist.check(**fields, deadline=30))
    answers.append(asyncio.run(greylist.acheck(**fields, deadline=30)))
    answers += greylist.check_many([mail] * 3, deadline=30)
    answers += asyncio.run(greylist.acheck_many([mail] * 3, deadline=30))
    greylist.submit(lambda verdict, error: answers.append(verdict), **fields, deadline=30)
    greylist.submit_many(lambda indexes, verdicts: answers.extend(verdicts), [mail] * 3, deadline=30)

    eventually(lambda: len(answers) == 12)
    assert value(registry, "greylist_check_duration_seconds_count") == before + 12


def test_collector_emits_no_duplicate_metrics(cluster: Cluster) -> None:
    registry = registry_of(cluster[0], cluster[1], cluster.worker(0))
    page = generate_latest(registry).decode()
    assert page.count("# TYPE raftcluster_term ") == 1
    assert page.count("raftcluster_term{") == 2
    assert "process_cpu" not in page
    with pytest.raises(ValueError, match="Duplicated"):
        registry.register(MetricsCollector(cluster[0]))


def test_filtered_scrape_that_names_the_up_metric_gets_the_selected_metrics(cluster: Cluster) -> None:
    names = {"raftcluster_collector_up", "raftcluster_term", "raftcluster_command_duration_seconds_count"}
    selected = registry_of(cluster.worker(0)).restricted_registry(names)
    assert {sample.name for metric in selected.collect() for sample in metric.samples} == names


MULTIPROCESS_PROGRAM = """
import sys
import prometheus_client
import raftcluster

worker = raftcluster.Worker(sys.argv[1])
prometheus_client.Counter("requests", "The application's own metric.").inc()
{example}
for _ in range(2):
    print(metrics_page().decode())
"""


def test_multiprocess_example_in_the_docstring_serves_node_and_application_metrics(
    cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    example = textwrap.dedent(inspect.getdoc(MetricsCollector).partition("not in `REGISTRY`:")[2])
    monkeypatch.setenv("PROMETHEUS_MULTIPROC_DIR", str(tmp_path))
    program = MULTIPROCESS_PROGRAM.format(example=example)
    pages = subprocess.check_output([sys.executable, "-c", program, cluster.worker(0).path], text=True, timeout=60)
    assert pages.count("raftcluster_term{") == pages.count("requests_total 1.0") == 2


@pytest.mark.parametrize("taken", ["apply_duration_seconds", "greylist_check_duration_seconds"])
def test_extension_metric_cannot_replace_a_built_in_histogram(taken: str) -> None:
    class OwnMetric(Extension):
        name = "own"

        def metrics(self) -> list[Metric]:
            return [Metric(taken, "The application's own metric.", 7)]

    with Cluster(1, replay=False, extensions=[OwnMetric]) as single:
        page = generate_latest(registry_of(single[0])).decode()
        assert f"{taken}_bucket" in page
        assert "The application's own metric." not in page
        eventually(lambda: taken in single[0].status()["alarms"].get("extension", ""))


def test_up_metric_shows_whether_the_service_is_running(tmp_path: Path) -> None:
    def states() -> list[float]:
        up, *_ = registry.collect()
        return [sample.value for sample in up.samples]

    data = tmp_path / "data"
    raftcluster.init(data, cluster="test", node="mx0", listen=("127.0.0.1", *free_ports(1)), mail=False)
    service = Service(data, workers=tmp_path / "workers.sock")
    with Worker(tmp_path / "workers.sock", patience=3600) as worker:
        registry = registry_of(service, worker, Client(data / "control.sock"))
        assert states() == [0, 0, 0]
        with service:
            eventually(lambda: states() == [1, 1, 1])
            assert value(registry, "log_fsync_duration_seconds_count") > 0
            assert b"greylist" not in generate_latest(registry)
        assert states() == [0, 0, 0]
    registry = registry_of(service.node, worker)
    assert states() == [0, 0]


@pytest.mark.parametrize("sources", [[], ["/var/lib/raftcluster"]])
def test_collector_rejects_invalid_sources(sources: list[Any]) -> None:
    with pytest.raises(Rejected, match="Node"):
        MetricsCollector(*sources)


def test_missing_prometheus_client_error_includes_install_instructions(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delitem(sys.modules, "raftcluster.server.prometheus", raising=False)
    monkeypatch.setitem(sys.modules, "prometheus_client", None)
    with pytest.raises(Refusal, match=r"pip install .*prometheus-client"):
        MetricsCollector(cluster[0])
