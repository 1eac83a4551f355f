"""The web server of a host that has no node yet. It answers probes, so that a waiting host is not restarted."""

from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager

from tornado.web import Application, RequestHandler

from raftcluster.internal import limits
from raftcluster.internal.waiting.aio import LoopThread
from raftcluster.lifecycle.forming.empty_host import Waiting
from raftcluster.server.web.routes import HEADERS
from raftcluster.server.web.server import BoundedServer, open_listener, serve
from raftcluster.transport import certificates, tls
from raftcluster.transport.handshake import NO_CLUSTER
from raftcluster.transport.ports import Identity


@contextmanager
def answering_probes(listen: tuple[str, int], waiting: Callable[[], Waiting]) -> Iterator[None]:
    """Within the block, answer `/live` with 200 and everything else with 503. See `WebServer.start` for errors."""
    application = Application([(".*", _Handler, {"waiting": waiting})], log_function=lambda _: None)
    with open_listener(listen) as listener, closing(LoopThread("raftcluster-web")) as thread:
        context = _temporary_context()

        async def start() -> BoundedServer:
            return serve(application, listener, context)

        server = thread.run(start())
        try:
            yield
        finally:
            thread.run(server.shut())


def _temporary_context() -> tls.Context:
    """Return a TLS context with a throwaway certificate.

    The permanent certificate cannot be created yet, because it needs the node's name and directory.
    """
    key = certificates.new_key()
    certificate = certificates.self_signed(key, ["localhost"], limits.WEB_CERTIFICATE_DAYS)
    return tls.temporary_web_context(Identity(NO_CLUSTER, NO_CLUSTER, 1, certificate, key))


class _Handler(RequestHandler):
    def initialize(self, waiting: Callable[[], Waiting]) -> None:
        self._waiting = waiting

    def get(self) -> None:
        for name, value in HEADERS.items():
            self.set_header(name, value)
        is_live = self.request.path == "/live"
        self.set_status(200 if is_live else 503)
        self.write(f"{'live' if is_live else 'not ready'}: {self._waiting().public}\n")

    def head(self) -> None:
        self.get()
