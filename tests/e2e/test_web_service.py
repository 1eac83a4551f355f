"""examples/web_service.py runs as three uvicorn processes. A warehouse at the far end notes what they do."""

import json
import os
import signal
import threading
import time
from collections import defaultdict
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, nullcontext, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import pairwise
from pathlib import Path
from typing import Any, NamedTuple
from uuid import uuid4

import httpx
import pytest

from examples.web_service import MAX_ATTEMPTS
from tests.support.children import Child
from tests.support.gateways import example
from tests.support.helpers import eventually, free_ports

pytestmark = pytest.mark.nightly

NAMES = ("web1", "web2", "web3")
TAKEOVER_SECONDS = 8.0
RETRY_SECONDS = 0.1
STOCKTAKING_SECONDS = 0.02
"""Each stocktaking gives a second holder of the lock this long to show up."""


class Visit(NamedTuple):
    """A stocktaking, as the warehouse has seen it."""

    host: str
    token: int


class Warehouse(ThreadingHTTPServer):
    """It fences nothing, so that a second holder of the lock would show."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), WarehouseRequest)
        self.shipped: list[str] = []
        self.visits: list[Visit] = []
        self.inside: list[Visit] = []
        self.has_had_two_holders = threading.Event()
        self.sold_out: set[str] = set()
        self.refusals: dict[str, list[float]] = defaultdict(list)
        """These are the times at which each order was refused."""
        self.stalled_host: str | None = None
        """The requests of this host are not carried out, and stay open until it hangs up."""
        self.stalled: dict[str, Any] = {}
        """This has the content of each request that is stalled now, by its path."""


class WarehouseRequest(BaseHTTPRequestHandler):
    server: Warehouse

    def do_POST(self) -> None:
        host = self.headers["User-Agent"]
        content = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        with self.taking_stock(Visit(host, content["token"])) if self.path == "/stocktakings" else nullcontext():
            if host == self.server.stalled_host:
                self.stall(content)
                return
        self.send_response(self.ship(content) if self.path == "/shipments" else 200)
        self.end_headers()

    @contextmanager
    def taking_stock(self, visit: Visit) -> Iterator[None]:
        self.server.visits.append(visit)
        self.server.inside.append(visit)
        if len(self.server.inside) > 1:
            self.server.has_had_two_holders.set()
        self.server.has_had_two_holders.wait(STOCKTAKING_SECONDS)
        yield
        self.server.inside.remove(visit)

    def stall(self, content: Any) -> None:
        self.server.stalled[self.path] = content
        with suppress(ConnectionError):
            self.rfile.read()
        self.server.stalled.pop(self.path, None)

    def ship(self, order: dict[str, str]) -> int:
        if order["article"] in self.server.sold_out:
            self.server.refusals[order["id"]].append(time.monotonic())
            return 409
        self.server.shipped.append(order["id"])
        return 200

    def log_message(self, *arguments: Any) -> None:
        """Nothing is logged."""


class Shops:
    """The three processes, which differ only in their names and ports."""

    def __init__(self, folder: Path, warehouse: Warehouse, stack: ExitStack) -> None:
        self._folder = folder
        self._stack = stack
        ports = free_ports(6)
        self._ports = dict(zip(NAMES, ports[:3], strict=True))
        peers = ",".join(f"{name}=127.0.0.1:{port}" for name, port in zip(NAMES, ports[3:], strict=True))
        (folder / "secret").touch(0o600)
        (folder / "secret").write_text(os.urandom(32).hex())
        self._settings = [
            f"--peers={peers}",
            f"--warehouse=http://127.0.0.1:{warehouse.server_port}",
            f"--takeover={TAKEOVER_SECONDS}",
            f"--retry={RETRY_SECONDS}",
        ]
        self._client = stack.enter_context(httpx.Client(timeout=90, trust_env=False))
        self.processes: dict[str, Child] = {}

    def start(self, *names: str) -> None:
        environment = {name: value for name, value in os.environ.items() if not name.lower().endswith("_proxy")}
        for name in names:
            words = example("web_service", name, f"--port={self._ports[name]}", *self._settings)
            words = ["env", f"--chdir={self._folder}", *words]
            self.processes[name] = Child(name, words, self._folder / f"{name}.log", env=environment)
            self._stack.callback(self.processes[name].kill)
        for name in names:
            eventually(lambda name=name: self.processes[name].alive() and self._serves(name), what=f"{name} serves")

    def _serves(self, name: str) -> bool:
        with suppress(httpx.ConnectError):
            return self.get(name, "/orders/count").is_success
        return False

    def get(self, name: str, path: str) -> httpx.Response:
        return self._client.get(f"http://127.0.0.1:{self._ports[name]}{path}")

    def post(self, name: str, path: str, content: object = None) -> httpx.Response:
        """Send a request, and repeat it after the status 503, as the shop asks its customers to."""

        def answered() -> httpx.Response | None:
            response = self._client.post(f"http://127.0.0.1:{self._ports[name]}{path}", json=content)
            return None if response.status_code == 503 else response

        return eventually(answered, what=f"{name} answers {path}")

    def order(self, name: str, article: str = "book", order_id: str | None = None) -> str:
        """Have an order accepted, and return its id."""
        order_id = order_id or str(uuid4())
        assert self.post(name, "/orders", {"id": order_id, "article": article}).status_code == 202
        return order_id

    def wait_until_idle(self, name: str) -> None:
        eventually(lambda: self.get(name, "/orders/count").json() == 0, what="no order is left")


@pytest.fixture
def warehouse() -> Iterator[Warehouse]:
    with Warehouse() as warehouse:
        thread = threading.Thread(target=warehouse.serve_forever)
        thread.start()
        yield warehouse
        warehouse.shutdown()
        thread.join()


@pytest.fixture
def shops(tmp_path: Path, warehouse: Warehouse) -> Iterator[Shops]:
    with ExitStack() as stack:
        shops = Shops(tmp_path, warehouse, stack)
        shops.start(*NAMES)
        yield shops


def test_jobs_and_locks_fail_over_when_a_host_is_killed(shops: Shops, warehouse: Warehouse) -> None:
    victim, *survivors = NAMES  # The first one has founded the cluster, so it is usually the leader, too.
    accepted = [shops.order(name) for name in NAMES * 5]
    warehouse.stalled_host = victim

    def has_the_victim_a_job() -> bool:
        accepted.append(shops.order(victim))
        return "/shipments" in warehouse.stalled

    with ThreadPoolExecutor(16) as pool:
        eventually(has_the_victim_a_job)
        interrupted = pool.submit(shops.post, victim, "/stocktakings")
        eventually(lambda: "/stocktakings" in warehouse.stalled, what="the victim has the lock")
        stocktakings = [pool.submit(shops.post, name, "/stocktakings") for name in survivors * 5]
        accepted += [shops.order(name) for name in NAMES * 3]
        eventually(has_the_victim_a_job)
        held = dict(warehouse.stalled)
        assert shops.processes[victim].kill() == -signal.SIGKILL
        assert held.keys() == {"/shipments", "/stocktakings"}
        assert held["/shipments"]["id"] not in warehouse.shipped

        accepted += [shops.order(name) for name in survivors * 5]
        assert isinstance(interrupted.exception(), httpx.TransportError)
        assert [each.result().status_code for each in stocktakings] == [200] * 10
    shops.wait_until_idle(survivors[0])
    assert set(warehouse.shipped) == set(accepted)

    warehouse.stalled_host = None
    shops.start(victim)
    assert shops.post(victim, "/stocktakings").status_code == 200
    assert not warehouse.has_had_two_holders.is_set()
    assert warehouse.visits[0].host == victim
    assert len(warehouse.visits) >= 12
    for earlier, later in pairwise(warehouse.visits):
        assert earlier.token < later.token


def test_failing_order_is_retried_and_then_dead_lettered(shops: Shops, warehouse: Warehouse) -> None:
    warehouse.sold_out.add("lamp")
    lamp = shops.order("web1", "lamp")
    book = shops.order("web1")
    shops.order("web2", order_id=book)
    assert shops.post("web1", "/orders", {"id": str(uuid4()), "article": "x" * 20_000}).status_code == 422
    shops.wait_until_idle("web3")
    assert warehouse.shipped == [book]

    (letter,) = shops.get("web3", "/dead-letters").json()
    assert letter["item"] == {"id": lamp, "article": "lamp"}
    assert "409" in letter["reason"]
    assert len(warehouse.refusals[lamp]) == MAX_ATTEMPTS
    for number, (earlier, later) in enumerate(pairwise(warehouse.refusals[lamp])):
        assert later - earlier >= 0.9 * RETRY_SECONDS * 2**number  # Cluster time may run a little fast.

    warehouse.sold_out.clear()
    assert shops.post("web2", f"/dead-letters/{letter['id']}/retry").status_code == 202
    shops.wait_until_idle("web1")
    assert warehouse.shipped == [book, lamp]
    assert shops.post("web2", f"/dead-letters/{letter['id']}/retry").status_code == 404
    assert shops.processes["web1"].stop() == 0
