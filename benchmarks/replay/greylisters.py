"""The two policy servers, each with its defaults, on loopback and in virtual time."""

import grp
import os
import pwd
import socket
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, cast
from unittest.mock import patch

import raftcluster
from benchmarks.replay.delivery import Ask
from benchmarks.replay.traffic import MailDay
from raftcluster.assembly.service import Service
from raftcluster.mail.greylist import limits as greylist_limits
from raftcluster.mail.greylist.stages import allowed_clients
from tests.support.children import Child
from tests.support.helpers import eventually, free_ports
from tests.support.name_server import NameServer

DELAY = 300
PATIENCE = 30.0  # Real seconds for an answer: the load of the machine must not change a verdict.
POSTGREY_LISTS = Path("/usr/share/postgrey")


@contextmanager
def ours(directory: Path, day: MailDay, settings: Mapping[str, Any]) -> Iterator[Ask]:
    """A cluster of one node in this process. The two clocks behind cluster time are virtual; timeouts stay real."""
    port, policy = free_ports(2)
    raftcluster.init(directory, cluster="replay", node="mx1", listen=("127.0.0.1", port), advertise=("127.0.0.1", port))
    now = int(time.time()) + 60
    midnight = now - day.envelopes[0].time
    with ExitStack() as stack:
        names = stack.enter_context(NameServer())
        for domain, terms in day.spf.items():
            names.spf(domain, terms)
        stack.enter_context(patch.multiple(time, time_ns=lambda: now * 10**9, clock_gettime_ns=lambda _: now * 10**9))
        stack.enter_context(patch.object(greylist_limits, "DNS_WAIT_SECONDS", PATIENCE))
        # A cache that lags by a real second would lag by a virtual hour.
        stack.enter_context(patch.multiple(allowed_clients, LOOK_SECONDS=0, LATE_SECONDS=0))
        service = Service(
            directory, policy=f"inet:127.0.0.1:{policy}", deadline=PATIENCE, nameservers=names.address, dedicated=True
        )
        stack.enter_context(service).node.greylist.configure({"delay": DELAY, **cast("dict[Any, Any]", settings)})
        send = stack.enter_context(_connection(policy))

        def ask(moment: int, request: dict[str, str]) -> str:
            nonlocal now
            now = midnight + moment
            return send(request)

        yield ask


@contextmanager
def postgrey(directory: Path, day: MailDay) -> Iterator[Ask]:
    """Run postgrey with the lists that it is distributed with.

    It takes the time from an attribute of the request that it offers for tests.
    """
    directory.mkdir()
    (port,) = free_ports(1)
    midnight = int(time.time()) - day.envelopes[0].time
    command = ["postgrey", f"--inet=127.0.0.1:{port}", f"--dbdir={directory}", f"--delay={DELAY}"]
    command += [f"--user={pwd.getpwuid(os.getuid()).pw_name}", f"--group={grp.getgrgid(os.getgid()).gr_name}"]
    for kind in ("clients", "recipients"):
        command.append(f"--whitelist-{kind}={(POSTGREY_LISTS / f'whitelist_{kind}').resolve(strict=True)}")
    child = Child("postgrey", command, directory / "log")

    def is_listening() -> bool:
        with socket.socket() as probe:
            return child.alive() and probe.connect_ex(("127.0.0.1", port)) == 0

    def ask(moment: int, request: dict[str, str]) -> str:
        if request["sasl_username"]:  # Its users put permit_sasl_authenticated before it.
            return "DUNNO"
        return send({**request, "policy_test_time": str(midnight + moment)})

    try:
        eventually(is_listening, PATIENCE, "postgrey listens")
        with _connection(port) as send:
            yield ask
    finally:
        child.stop()


@contextmanager
def _connection(port: int) -> Iterator[Callable[[dict[str, str]], str]]:
    with socket.create_connection(("127.0.0.1", port), 2 * PATIENCE) as link, link.makefile() as answers:

        def send(request: dict[str, str]) -> str:
            link.sendall("".join(f"{name}={value}\n" for name, value in request.items()).encode() + b"\n")
            return (answers.readline() + answers.readline()).strip().removeprefix("action=")

        yield send
