"""A web shop on three hosts, with jobs that survive their worker, and a lock. It needs no other server for these.

Each host takes orders over HTTP, and has a warehouse ship them. An order that the warehouse refuses is tried again
after a growing delay, and in the end becomes a dead letter. One host at a time may have the warehouse take stock.

    pip install /path/to/raftcluster fastapi httpx uvicorn
    (umask 077; openssl rand -hex 32 > secret)
    export PEERS=web1=127.0.0.1:9771,web2=127.0.0.1:9772,web3=127.0.0.1:9773
    python web_service.py web1 --peers $PEERS --port 8001 --warehouse http://127.0.0.1:9000

Start web2 and web3 likewise, in any order. They form the cluster at their first start. Once all three serve, any one of
them may fail.

The warehouse is a service of yours that answers `POST /shipments` and `POST /stocktakings`. It may get an order twice,
if a host dies before it has noted the answer, and knows it by its id. It should refuse a stocktaking whose token is
smaller than one that it has seen, because a host that stood still may send its request late.
"""

import argparse
import asyncio
import contextlib
import logging
import signal
from collections.abc import AsyncIterator
from dataclasses import dataclass
from typing import Final
from uuid import UUID

import httpx
import uvicorn
from fastapi import FastAPI, HTTPException, Request
from fastapi.encoders import jsonable_encoder
from fastapi.responses import JSONResponse

from raftcluster import Node, OutcomeUnknown, RaftclusterError, Roster, Service, Unavailable, once
from raftcluster.objects import DeadLetter, Delivery, Queue

MAX_ATTEMPTS: Final = 5
MAX_ARTICLE_CHARACTERS: Final = 1_000
LOCK_WAIT_SECONDS: Final = 60.0

log = logging.getLogger("shop")


@dataclass(frozen=True)
class Order:
    """An order. The customer chooses its id, so that sending it again after an error orders nothing twice."""

    id: UUID
    article: str


class Orders(Queue[Order], name="orders"):
    """The orders that are not shipped yet. Every host has them on its disk."""


@dataclass(frozen=True)
class Shop:
    """The work of the shop, which knows nothing of its web server."""

    node: Node
    warehouse: httpx.AsyncClient
    takeover_seconds: float
    """The other hosts take over the order and the lock of a dead host after this long."""
    retry_seconds: float
    """This is the delay after the first failure of an order. It doubles with each further one."""

    @property
    def orders(self) -> Orders:
        """The handle of the queue."""
        return Orders(self.node)

    async def accept(self, order: Order) -> None:
        """Store the order on a majority of the hosts."""
        with once(order.id.bytes):
            await self.orders.schedule.acall(order, max_attempts=MAX_ATTEMPTS)

    async def keep_shipping(self) -> None:
        """Ship one order after the other, whichever host has accepted it, until the task is cancelled."""
        while True:
            try:
                if delivery := await self.orders.aget(lifetime=self.takeover_seconds):
                    await self.ship(delivery)
            except (Unavailable, OutcomeUnknown) as error:
                log.warning("the cluster has not answered, so an order may be shipped again: %s", error)

    async def ship(self, delivery: Delivery[Order]) -> None:
        """Make one attempt at an order. If this host dies meanwhile, the order comes back by itself."""
        try:
            await self.ask_warehouse("/shipments", delivery.item, seconds=self.takeover_seconds / 2)
        except (httpx.HTTPError, TimeoutError) as error:
            delay = self.retry_seconds * 2 ** min(delivery.attempt - 1, MAX_ATTEMPTS)
            await self.orders.fail.acall(delivery.id, delivery.attempt, repr(error), delay=delay)
        else:
            await self.orders.acknowledge.acall(delivery.id)

    async def take_stock(self) -> None:
        """Have the warehouse take stock, as soon as no other request does so on any host."""
        lock = self.node.lease("stocktaking", seconds=self.takeover_seconds, wait=LOCK_WAIT_SECONDS)
        async with lock:
            await self.ask_warehouse("/stocktakings", {"token": lock.token}, seconds=lock.seconds_left)

    async def ask_warehouse(self, path: str, content: object, *, seconds: float) -> None:
        """Send a request. Raises `httpx.HTTPError` if it fails, and `TimeoutError` after `seconds`."""
        async with asyncio.timeout(seconds):
            response = await self.warehouse.post(path, json=jsonable_encoder(content), timeout=None)
        response.raise_for_status()


def create_app(shop: Shop) -> FastAPI:
    """Return the web application. It ships orders for as long as it is served."""

    @contextlib.asynccontextmanager
    async def lifespan(app: FastAPI) -> AsyncIterator[None]:
        async with shop.warehouse, asyncio.TaskGroup() as tasks:
            shipping = tasks.create_task(shop.keep_shipping())
            yield
            shipping.cancel()

    app = FastAPI(title="Shop", lifespan=lifespan)

    @app.post("/orders", status_code=202)
    async def post_order(order: Order) -> None:
        """Accept an order. After the status 503, send the same order again, to any host."""
        has_lone_surrogate = any("\ud800" <= each <= "\udfff" for each in order.article)  # JSON allows those.
        if len(order.article) > MAX_ARTICLE_CHARACTERS or has_lone_surrogate:
            raise HTTPException(422, f"an article has at most {MAX_ARTICLE_CHARACTERS} characters of valid Unicode")
        await shop.accept(order)

    @app.get("/orders/count")
    async def count_orders() -> int:
        """Count the orders that are still to be shipped."""
        return await shop.orders.alen()

    @app.get("/dead-letters")
    def list_dead_letters() -> list[DeadLetter[Order]]:
        """List the orders that have used up their attempts, each with the reason of its last failure."""
        return list(shop.orders.dead_letters())

    @app.post("/dead-letters/{id}/retry", status_code=202)
    async def retry_dead_letter(id: int) -> None:
        """Give a dead letter new attempts."""
        if not 0 <= id < 2**63 or not await shop.orders.retry.acall(id):
            raise HTTPException(404, f"there is no dead letter {id}")

    @app.post("/stocktakings")
    async def post_stocktaking() -> None:
        """Take stock, after those who have the lock or wait for it."""
        try:
            await shop.take_stock()
        except (httpx.HTTPError, TimeoutError) as error:
            raise HTTPException(502, f"the warehouse has failed: {error!r}") from error

    @app.exception_handler(RaftclusterError)
    async def answer_error(request: Request, error: RaftclusterError) -> JSONResponse:
        """Have the client try again after any error that its route has not answered."""
        return JSONResponse({"detail": str(error)}, status_code=503)

    return app


def parse_arguments() -> argparse.Namespace:
    """Return the settings. Only `name` differs between real hosts."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("name", help="this host's name in --peers, which is also that of its data directory")
    parser.add_argument("--peers", required=True, help="all three hosts as NAME=HOST:PORT, with commas")
    parser.add_argument("--secret", default="secret", help="the file with the secret that all hosts share")
    parser.add_argument("--port", type=int, default=8000, help="the shop's port on 127.0.0.1")
    parser.add_argument("--warehouse", required=True, help="the URL of the warehouse")
    parser.add_argument("--takeover", type=float, default=30.0, help="seconds until others do a dead host's work")
    parser.add_argument("--retry", type=float, default=10.0, help="seconds until a failed order's second attempt")
    return parser.parse_args()


def main() -> None:
    """Form or rejoin the cluster, and serve the shop until the process is told to end."""
    settings = parse_arguments()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # It acts as Ctrl-C does, so that the node is closed.
    roster = Roster.read("shop", settings.peers, settings.secret, node=settings.name, mail=False)
    with Service(settings.name, roster=roster, machines=[Orders()]) as service:
        warehouse = httpx.AsyncClient(base_url=settings.warehouse, headers={"User-Agent": settings.name})
        shop = Shop(service.node, warehouse, settings.takeover, settings.retry)
        uvicorn.run(create_app(shop), port=settings.port)


if __name__ == "__main__":
    main()
