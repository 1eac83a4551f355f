"""The HTTPS listener. It has its own thread and event loop, so web requests never share a queue with checks."""

import asyncio
from contextlib import ExitStack
from typing import Any, Final

from tornado.httpserver import HTTPServer
from tornado.iostream import IOStream
from tornado.web import Application

from raftcluster.errors import AddressInUse
from raftcluster.internal import limits
from raftcluster.internal.limits import KIB
from raftcluster.internal.reporting.loggers import queue_foreign_loggers
from raftcluster.internal.system import forks
from raftcluster.internal.waiting.aio import LoopThread, repeat
from raftcluster.internal.waiting.call_threads import in_thread
from raftcluster.node.backend import NodeBackend
from raftcluster.server.web import tokens
from raftcluster.server.web.certificate import WebCertificate, log
from raftcluster.server.web.routes import RouteHandler, SecretReader, routes
from raftcluster.status import WebStatus
from raftcluster.transport import sockets, tls

WEB_CONNECTIONS: Final = 64
"""Maximum number of concurrent connections. A browser opens up to six."""
WEB_REQUEST_BYTES: Final = 32 * KIB
"""Maximum size of a request's headers, including the cookies of other programs on the host."""
WEB_IDLE_SECONDS: Final = 75.0
"""Idle timeout of a connection. Longer than typical scrape intervals, so that a scrape needs no new handshake."""
WEB_CERTIFICATE_SECONDS: Final = 1.0
"""Interval at which the web server checks for a new certificate or root."""

queue_foreign_loggers("tornado.access", "tornado.application", "tornado.general")


class WebServer:
    """The web server of one node. Any thread may call `start` and `close`, once each."""

    def __init__(self, node: NodeBackend, listen: tuple[str, int]) -> None:
        self._node = node
        self._listen = listen
        self._routes = routes(node)

    def start(self) -> None:
        """Bind and serve. Raises `AddressInUse`, `MissingPrivilege` or `Refusal`."""
        host = self._node.metadata["advertise"][0] if self._listen[0] in ("", "0.0.0.0", "::") else self._listen[0]
        with ExitStack() as starting:
            listener = starting.enter_context(open_listener(self._listen))
            self.url = f"https://{sockets.text((host, sockets.bound(listener)[1]))}/"
            self._certificate = WebCertificate(self._node, host)
            # The status reports a new certificate only once it is served, which is later than when it is loaded.
            self._served_fingerprint = self._certificate.fingerprint
            tokens.secret(self._node)  # Create it now: the disk may be full when the first token is needed.
            self._thread = LoopThread("raftcluster-web")
            starting.callback(self._thread.close)
            self._thread.run(self._open(listener))
            starting.pop_all()
        log.info("status page at %s; raftcluster web token prints the link to sign in", self.url)

    def status(self) -> WebStatus:
        """Return the page's `url`, and the `fingerprint` (SHA-256) of its certificate."""
        return {"url": self.url, "fingerprint": self._served_fingerprint}

    def close(self) -> None:
        """Stop listening and disconnect all clients."""
        self._thread.run(self._server.shut())
        self._thread.close()

    async def _open(self, listener: sockets.Socket) -> None:
        handler = (".*", RouteHandler, {"node": self._node, "routes": self._routes, "secret": SecretReader(self._node)})
        self._server = serve(Application([handler], log_function=lambda _: None), listener, self._certificate.context)
        self._follower = asyncio.create_task(
            repeat("raftcluster-web", self._follow_certificate, WEB_CERTIFICATE_SECONDS)
        )

    async def _follow_certificate(self) -> None:
        await in_thread(self._certificate.refresh)  # The disk may hang.
        self._server.ssl_options = self._certificate.context
        self._served_fingerprint = self._certificate.fingerprint


def open_listener(address: tuple[str, int]) -> sockets.Socket:
    """Listen at the address of `--web`. Raises `AddressInUse` or `MissingPrivilege`."""
    try:
        return sockets.listen(address, "--web")
    except AddressInUse as error:
        raise AddressInUse(error.message, subject=error.subject, remedy="choose another address with --web") from error


def serve(application: Application, listener: sockets.Socket, context: tls.Context) -> BoundedServer:
    """Serve the application over HTTPS on the running event loop, with this module's limits."""
    server = BoundedServer(
        application,
        ssl_options=context,
        idle_connection_timeout=WEB_IDLE_SECONDS,
        body_timeout=limits.FRAME_SECONDS,
        max_header_size=WEB_REQUEST_BYTES,
        max_buffer_size=4 * WEB_REQUEST_BYTES,
    )
    server.streams = []
    server.add_socket(listener)
    return server


class BoundedServer(HTTPServer):
    """A server that closes its oldest connection when it has too many.

    This keeps idle clients from using up the node's file descriptors or locking out other clients.
    """

    streams: list[IOStream]

    async def shut(self) -> None:
        """Stop listening and disconnect all clients."""
        self.stop()
        await self.close_all_connections()

    def handle_stream(self, stream: IOStream, address: tuple[Any, ...]) -> None:
        assert stream.socket is not None, "it was just accepted"
        forks.release(stream.socket.fileno())
        self.streams = [*(each for each in self.streams if not each.closed()), stream]
        if len(self.streams) > WEB_CONNECTIONS:
            self.streams[0].close()
        super().handle_stream(stream, address)
