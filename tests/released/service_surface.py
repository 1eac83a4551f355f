"""The part of the surface that other processes see of a running service: sockets, web routes, metrics and status.

The service is asked from outside, so the result does not depend on which code answers. Only `_arguments` looks inside.
"""

import inspect
import json
import os
import socket
from annotationlib import Format
from collections.abc import Iterable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

from prometheus_client.parser import text_string_to_metric_families

import raftcluster
from raftcluster import Node, Service
from raftcluster.calls.protocol import HELLO, MINOR
from raftcluster.codec import pack, unpack
from raftcluster.server.call_server import offered_calls
from tests.support.helpers import eventually, free_ports
from tests.support.web_client import WebClient

Entries = Iterator[tuple[str, Any]]

ERROR = 1
"""The kind of a node's answer that carries an error."""
OUTSIDE_THE_TABLE = ("check",)
"""The calls whose arguments do not travel by name, or that only the worker socket has."""
ROUTES = {
    "GET": "/ /live /ready /metrics /overview /report/1d /report/7d",
    "POST": "/desk/session /desk/waiting /desk/held /desk/headers /desk/let-through /desk/release",
}
"""Method -> paths. The scripts and styles of the page are its own affair."""
PARTS_OF_THE_STATUS = ("maillog", "files", "quarantine", "policy", "workers", "web")
LATE_KEYS = {"cluster_alarms", "certificate_days"}
"""The keys that the status gets a moment after the start."""


def service_surface(folder: Path) -> Entries:
    """Run a service with all its parts in `folder`, and yield entries of a `surface.Surface`."""
    data = folder / "service"
    listen, policy, web, lmtp, smtp = (("127.0.0.1", port) for port in free_ports(5))
    (folder / "shared").mkdir()
    raftcluster.init(data, cluster="surface", node="mx1", listen=listen)
    with Service(
        data,
        policy=f"inet:127.0.0.1:{policy[1]}",
        workers=data / "workers.sock",
        read_group=os.getgid(),
        change_group=os.getgid(),
        web=web,
        files=folder / "shared",
        quarantine=lmtp,
        release=smtp,
    ) as service:
        eventually(lambda: service.node.status().keys() >= LATE_KEYS, 60, "the status is complete")
        client = WebClient(data)
        yield from _status(client)
        yield from _metrics(client)
        yield from _collector_metrics(service)
        yield from _routes(client)
        arguments = dict(_arguments(service.node))
        yield from ((f"socket call {name}", {"call": ["*", *words]}) for name, words in arguments.items())
        yield from _sockets(data, [*arguments, *OUTSIDE_THE_TABLE])


def _status(client: WebClient) -> Entries:
    # This key is there only in the first moments, while the node counts its held messages.
    eventually(lambda: "unready" not in client.control.status(), what="the node is ready")
    status = client.control.status()
    overview = client.overview()
    found = {
        "status": status,
        "status of a member": status["members"][0],
        "overview": overview,
        "overview of a member": overview["members"][0],
    }
    found |= {f"status of {part}": status[part] for part in PARTS_OF_THE_STATUS}
    yield from ((f"keys of the {name}", {"members": sorted(keys)}) for name, keys in found.items())


def _metrics(client: WebClient) -> Entries:
    """Yield the type of each metric, and the labels of those that have a series in a cluster of one idle node."""
    for family in text_string_to_metric_families(client.get("/metrics", client.token)[1]):
        if family.name.startswith("raftcluster_"):
            labels = {label for sample in family.samples for label in sample.labels}
            is_steady = family.name != "raftcluster_alarm"  # The machine's disk may be nearly full, or not.
            yield f"metric {family.name}", {"value": family.type, "members": sorted(labels) if is_steady else []}


def _collector_metrics(service: Service) -> Entries:
    """Yield the metrics that only a `MetricsCollector` has, as `_metrics` does."""
    if not hasattr(raftcluster, "MetricsCollector"):  # It came with release 0.8.
        return
    collector = raftcluster.MetricsCollector(service)
    own = {family.name for family in collector.describe()}
    for family in collector.collect():
        if family.name in own:
            labels = {label for sample in family.samples for label in sample.labels}
            yield f"metric {family.name}", {"value": family.type, "members": sorted(labels)}


def _routes(client: WebClient) -> Entries:
    """Yield for each route who is let in."""
    tokens = {
        "anybody": "",
        "page": client.token,
        "metrics": client.control.web_token(metrics=True)["token"],
        "desk": client.control.web_token(desk="Anna")["token"],
    }
    for method, paths in ROUTES.items():
        body = json.dumps({}) if method == "POST" else None
        for path in paths.split():
            statuses = {name: client.get(path, token, method, body)[0] for name, token in tokens.items()}
            admitted = [name for name, status in statuses.items() if status not in (401, 403, 404, 405)]
            yield f"web {method} {path}", {"value": " ".join(admitted)}


def _arguments(node: Node) -> Iterator[tuple[str, list[str]]]:
    """Yield each call with its arguments, which travel by name. `name=...` is one that may be left out."""
    for name, (call, owner) in offered_calls(node).items():
        if name in OUTSIDE_THE_TABLE:
            continue
        # The socket itself executes `status.watch`, by a function that takes the node first.
        method = partial(call.api, node) if name == "status.watch" else call.method(owner)
        parameters = dict(inspect.signature(method, annotation_format=Format.FORWARDREF).parameters)
        if call.api is not None and any(each.kind == each.VAR_KEYWORD for each in parameters.values()):
            parameters = {**inspect.signature(call.api).parameters, **parameters}  # The node passes the others on.
        named = [each for each in parameters.values() if each.kind in (each.POSITIONAL_OR_KEYWORD, each.KEYWORD_ONLY)]
        words = [each.name if each.default is each.empty else f"{each.name}=..." for each in named]
        yield name, sorted(word for word in words if word != "self")


def _sockets(data: Path, calls: list[str]) -> Entries:
    """Yield the calls of the owner and of workers, which may become more, and the exact rights of the groups."""
    for name in ("control", "workers"):
        yield f"calls on {name}.sock", {"members": sorted(_accepted(data / f"{name}.sock", calls))}
    rights = {group: set(_accepted(data / f"{group}.sock", calls)) for group in ("read", "change")}
    for call in calls:
        yield f"groups that may call {call}", {"value": " ".join(each for each in rights if call in rights[each])}


def _accepted(path: Path, calls: Iterable[str]) -> Iterator[str]:
    """Yield the calls that this socket knows and permits. Each is made with an argument that it does not have."""
    with socket.socket(socket.AF_UNIX) as connection, connection.makefile("rb") as answers:
        connection.settimeout(60)
        connection.connect(str(path))

        def send(messages: list[Any]) -> None:
            frame = pack(messages)
            connection.sendall(len(frame).to_bytes(4) + frame)

        def error(number: int, call: str) -> dict[str, str]:
            send([[number, call, {"no_such_argument": None}, None]])
            while True:
                for answered, kind, value in unpack(answers.read(int.from_bytes(answers.read(4)))):
                    if answered == number:
                        return dict(value) if kind == ERROR else {}

        send([[1, HELLO, MINOR, None]])
        unknown = error(1, "no.such.call")["message"]
        for number, call in enumerate(calls, 2):
            found = error(number, call)
            if found.get("code") != "missing-privilege" and found.get("message") != unknown.replace(
                "no.such.call", call
            ):
                yield call
