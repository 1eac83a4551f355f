"""The collector for an application's own Prometheus registry.

The node's modules are imported only for a node in this process, because a worker's process has no other use for them.
"""

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from raftcluster.assembly.remote_node import RemoteNode, client_of
from raftcluster.calls.node_client import wait_for_result
from raftcluster.errors import RaftclusterError, Refusal, Unavailable
from raftcluster.internal.arguments import invalid
from raftcluster.internal.reporting.loggers import get_logger
from raftcluster.internal.retries.request_ids import outside_once
from raftcluster.internal.system.install_advice import PROMETHEUS_CLIENT, install_command
from raftcluster.internal.throttling.quiet_log import QuietLog

if TYPE_CHECKING:
    from raftcluster.assembly.client import Client
    from raftcluster.assembly.node import Node
    from raftcluster.assembly.service import Service
    from raftcluster.assembly.worker import Worker
    from raftcluster.server.metrics import Family, Sample

ANSWER_SECONDS: Final = 3.0
"""How long a scrape waits for the answer of a node in another process. Prometheus gives up after 10 s by default."""
PATIENCE_SECONDS: Final = 0.25
"""How long a scrape waits for such a node while it is down, whatever the worker's own `patience`."""

_UP: Final = "raftcluster_collector_up"

log = get_logger("raftcluster.metrics")


class MetricsCollector:
    """A collector that adds the metrics of nodes to your application's `prometheus_client` registry.

        prometheus_client.REGISTRY.register(raftcluster.MetricsCollector(node))

    It reads the metrics at each scrape, and none at registration. A node that is down, closed or not started yet does
    not fail the scrape: its metrics are left out, the reason is logged, and `raftcluster_collector_up` is 0. A registry
    takes one such collector, so give it all of your nodes.

    Add an alert for `raftcluster_collector_up`, whose label `source` is the position of the argument, from 0. A scrape
    that selects metrics with `name[]` must also name that metric. A node that you open again is a new object, so it
    needs a new collector.

    A worker reports the metrics of its whole node. Let Prometheus scrape each node in only one way, or sums count it
    twice. A scrape blocks while the node answers, at a worker for up to 3 seconds, so with asyncio run it in a thread.

    In multiprocess mode, which is usual under gunicorn, register the collector in the registry that you create for
    each scrape, not in `REGISTRY`:

        from prometheus_client import CollectorRegistry, generate_latest, multiprocess

        collector = raftcluster.MetricsCollector(worker)

        def metrics_page():
            registry = CollectorRegistry()
            multiprocess.MultiProcessCollector(registry)
            registry.register(collector)
            return generate_latest(registry)
    """

    def __init__(self, *sources: "Node | Service | Worker | Client") -> None:
        """Create the collector, without calling any node.

        Args:
            *sources: The nodes to report on. A `Service`, a `Worker` or a `Client` stands for its node.

        Raises:
            Rejected: There is no source, or one has another type.
            Refusal: The package `prometheus-client` is not installed.
        """
        if not sources:
            raise invalid("sources", sources, "give at least one Node, Service, Worker or Client")
        self._readers = [_reader(source) for source in sources]
        try:
            from raftcluster.server.prometheus import to_metrics
        except ModuleNotFoundError as error:
            remedy = f"install it: {install_command(PROMETHEUS_CLIENT)}"
            raise Refusal("MetricsCollector needs prometheus-client", subject="metrics", remedy=remedy) from error
        self._to_metrics = to_metrics
        self._problems = QuietLog(log)

    def describe(self) -> list[Any]:
        """Return the one metric that is known without asking a node. The registry calls this at registration."""
        # The registry refuses a name twice, so each further name could keep an application from starting.
        return self._to_metrics([_up_family([])])

    def collect(self) -> list[Any]:
        """Return the current metrics. The registry calls this at each scrape. It blocks while the nodes answer."""
        families: list[Family] = []
        states: list[Sample] = []
        for position, read in enumerate(self._readers):
            source = str(position)
            try:
                families += read()
            except RaftclusterError as error:
                self._problems.warning(f"cannot collect the metrics of source {source}: {error}", source)
                states.append((_UP, {"source": source}, 0))
            else:
                states.append((_UP, {"source": source}, 1))
        return self._to_metrics([_up_family(states), *families])


def _up_family(states: list[Sample]) -> Family:
    return _UP, "1 if the collector could read the metrics of its source.", "gauge", states


def _reader(source: object) -> Callable[[], list[Family]]:
    """Return the function that reads the metrics of `source`. Raises `Rejected` for a source of the wrong type."""
    if isinstance(source, RemoteNode):
        return partial(_read_remote, source)

    from raftcluster.node.backend import NodeBackend
    from raftcluster.node.node import CoreNode
    from raftcluster.server.metrics import read_metrics
    from raftcluster.server.service import CoreService

    def read_service(service: CoreService[Any]) -> list[Family]:
        if not hasattr(service, "node"):
            raise Unavailable("the service has not started", subject="service")
        return read_metrics(NodeBackend.of(service.node), service.node.status())

    if isinstance(source, CoreNode):
        return lambda: read_metrics(NodeBackend.of(source), source.status())
    if isinstance(source, CoreService):
        return partial(read_service, source)
    raise invalid("sources", source, "give a Node, a Service, a Worker or a Client")


def _read_remote(source: RemoteNode) -> list[Family]:
    client = client_of(source)
    with outside_once():
        outgoing = client.outgoing("status.metrics", {}, None)
    outgoing = outgoing._replace(seconds=ANSWER_SECONDS, max_seconds=ANSWER_SECONDS, patience=PATIENCE_SECONDS)
    return list(wait_for_result(client, outgoing))
