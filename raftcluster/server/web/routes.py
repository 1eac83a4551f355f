"""The web server's routes, and the access rights that each one requires.

Requests are handled on the web server's event loop. The function of a `Reading` and the lookup of a help desk link run
on other threads.
"""

import asyncio
import json
import time
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Final, NamedTuple

from tornado.web import RequestHandler

from raftcluster.errors import RaftclusterError, Rejected, Unavailable
from raftcluster.extension import Route
from raftcluster.internal import limits
from raftcluster.internal.concurrency.reading import Reading
from raftcluster.node.alarms.health import NodeHealth
from raftcluster.node.backend import NodeBackend
from raftcluster.server.web import desk_links, metrics, tokens
from raftcluster.server.web.page_files import core_files, part_files
from raftcluster.server.web.readiness import unready_reason
from raftcluster.status import NodeStatus

WEB_STATUS_SECONDS: Final = 0.5
"""Maximum age of the cached status for probes and scrapes. Caching bounds their cost."""
WEB_OVERVIEW_SECONDS: Final = 1.0
"""Maximum age of the cached overview for the status page. Caching bounds the page's cost."""
WEB_SECRET_SECONDS: Final = limits.DISK_HANG_SECONDS
"""Maximum time that a request waits for the tokens' secret, and so occupies one of the connections."""


HEADERS: Final = {
    # Inline styles are allowed, because markup that an extension loads may bring its own.
    "Content-Security-Policy": "default-src 'none'; script-src 'self'; style-src 'self' 'unsafe-inline'; "
    "img-src 'self'; connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
    "Cache-Control": "no-store",
    "Content-Type": "text/plain; charset=utf-8",
    "Referrer-Policy": "no-referrer",
    "Server": "raftcluster",
    "X-Content-Type-Options": "nosniff",
}
TOKEN_HEADER: Final = "X-Raftcluster-Token"
"""The header in which the page sends its token.

The page does not use `Authorization`, because a reverse proxy may need that header for a password.
"""
_ISSUED_BY: Final = {
    tokens.PAGE: "raftcluster web token",
    tokens.METRICS: "raftcluster web token --metrics",
    tokens.DESK: "raftcluster web token --desk NAME",
}


def routes(node: NodeBackend) -> dict[str, Route]:
    """Return the routes of the core and the extensions by path. Raises `Rejected` for an invalid or duplicate path."""
    own = Reading(node.api.status, WEB_STATUS_SECONDS)
    scrape = Reading(lambda: metrics.scrape(node, node.api.status()), WEB_STATUS_SECONDS)
    overview = Reading(lambda: _overview(node), WEB_OVERVIEW_SECONDS)

    async def probe(find_fault: Callable[[NodeStatus], str], word: str) -> str:
        try:
            fault = find_fault(await own.get())
        except RaftclusterError:  # The error's text must not be made public.
            fault = "the node does not answer"
        if fault:
            raise Unavailable(f"not {word}: {fault}")
        return f"{word}\n"

    parts = {each.name: each.page_part() for each in node.extensions}
    found = {
        **core_files(parts),
        "/live": Route(
            "text/plain", partial(probe, lambda found: unready_reason(found) if found["failure"] else "", "live")
        ),
        "/ready": Route("text/plain", partial(probe, unready_reason, "ready")),
        "/metrics": Route(metrics.CONTENT_TYPE, scrape.get, (tokens.PAGE, tokens.METRICS)),
        "/overview": Route("application/json", overview.get, (tokens.PAGE,)),
    }
    for extension in node.extensions:
        files = part_files(extension.name, parts[extension.name])
        for path, route in [*files.items(), *extension.routes().items()]:
            if path in found:
                text = f"the extension {extension.name} serves {path}, which already exists"
                raise Rejected(text, subject=path, remedy=f"prefix the path with /{extension.name}/")
            if not path.startswith("/") or path.endswith("/"):
                text = f"the extension {extension.name} serves {path}, which is not a valid path"
                raise Rejected(text, subject=path, remedy="the path must start with a slash, and must not end with one")
            found[path] = route
    return found


class Visitor(NamedTuple):
    """The authenticated identity of a request's sender."""

    scope: str | None = None
    """The scope of the request's token, or None without a valid token.

    A request that has no token but presents a member's certificate has the scope `tokens.PAGE`.
    """
    name: str = ""
    """The holder's name, for a help desk token."""


class SecretReader:
    """Reads the tokens' secret on one thread at a time, since the disk may hang. Only one event loop may use it."""

    def __init__(self, node: NodeBackend) -> None:
        self._reading = Reading(lambda: tokens.secret(node), 0)
        # Requests take turns instead of sharing a read, which may have begun before the tokens were revoked.
        self._turn = asyncio.Lock()

    async def get(self) -> bytes:
        """Return the current secret. Raises `Unavailable` after `WEB_SECRET_SECONDS`."""
        try:
            async with asyncio.timeout(WEB_SECRET_SECONDS), self._turn:
                return await self._reading.get()
        except TimeoutError as error:
            raise Unavailable("This server cannot check the token now. Try again in a minute.") from error


class RouteHandler(RequestHandler):
    """Answers one request."""

    def initialize(self, node: NodeBackend, routes: Mapping[str, Route], secret: SecretReader) -> None:
        self._node = node
        self._secret = secret
        self._routes = routes

    def set_default_headers(self) -> None:
        for name, value in HEADERS.items():
            self.set_header(name, value)

    def compute_etag(self) -> None:
        """Disable ETags, because nothing is cached."""

    def write_error(self, status_code: int, **kwargs: Any) -> None:
        self.write(
            "only GET, HEAD and POST\n" if status_code == 405 else "the request has failed: see the node's log\n"
        )

    async def get(self) -> None:
        route = self._routes.get(self.request.path.rstrip("/") or "/")
        is_post = self.request.method == "POST"
        try:
            if route is None and not is_post:
                self._refuse(404, "no such address: there are /, /metrics, /live and /ready")
            elif route is None or is_post != (route.method == "POST"):
                allowed = "GET, HEAD" if is_post else "POST"
                self.set_header("Allow", allowed)
                self._refuse(405, f"only {allowed}")
            elif (visitor := await self._visitor(route)).scope in route.scopes or not route.scopes:
                arguments = (visitor.name, self.request.body) if is_post else ()
                self.write(await route.body(*arguments))
                self.set_header("Content-Type", f"{route.content_type}; charset=utf-8")
            elif visitor.scope:
                self._refuse(403, f"this address needs another token: {_ISSUED_BY[route.scopes[0]]} prints one")
            else:
                self.set_header("WWW-Authenticate", "Bearer")
                self._refuse(401, f"no valid token: run {_ISSUED_BY[route.scopes[0]]} on this host")
        except RaftclusterError as error:
            self.set_header("X-Raftcluster-Error", error.code)  # The status does not say if a change may have happened.
            self._refuse(422 if is_post and isinstance(error, Rejected) else 503, str(error))
        except asyncio.CancelledError:  # The server is closing; Tornado would log this as an error.
            self._refuse(503, "the node stops")

    head = post = get

    def _token(self) -> str | None:
        scheme, _, bearer = self.request.headers.get("Authorization", "").partition(" ")
        token = self.request.headers.get(TOKEN_HEADER, bearer if scheme.lower() == "bearer" else None)
        return token and token.strip()

    async def _visitor(self, route: Route) -> Visitor:
        if not route.scopes and route.method == "GET":
            return Visitor()
        token = self._token()
        if token is None:
            certificate = self.request.get_ssl_certificate(binary_form=True)
            is_member = isinstance(certificate, bytes) and self._node.mesh.is_member(certificate)
            return Visitor(tokens.PAGE if is_member else None)
        if desk_links.is_link(token):
            try:
                name = await desk_links.holder(self._node, token)
            except RaftclusterError as error:  # The error's text must not be made public.
                raise Unavailable("This server cannot check the link now. Try again in a minute.") from error
            return Visitor() if name is None else Visitor(tokens.DESK, name)
        return Visitor(tokens.scope_of(token, await self._secret.get(), time.time()))

    def _refuse(self, status: int, text: str) -> None:
        self.set_status(status)
        self.write(f"{text}\n")


def _overview(node: NodeBackend) -> str:
    overview = node.api.overview()
    # A member that is cut off from the leader may have different alarms from the rest.
    statuses = [each["status"] for each in overview["members"] if each["status"] and each["id"] != node.api.id]
    statuses.insert(0, node.api.status())
    alarms = {each.key: each for one in reversed(statuses) for each in NodeHealth.from_status(one).alarms}
    overview["alarms"] = [each.to_value() for each in sorted(alarms.values(), key=lambda each: each.urgency)]
    return json.dumps(overview, separators=(",", ":"))
