"""A worker greylists inside uWSGI, gunicorn and pymilter, as pip installs them."""

import json
import os
import smtplib
import sys
import threading
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from http.client import HTTPConnection
from itertools import islice
from pathlib import Path
from typing import Any

import pytest

from tests.e2e.daemons import postfix
from tests.e2e.gateways import PROGRAMS, WithWorkers, socket_of
from tests.e2e.hosts import Hosts
from tests.support.checkout import ROOT
from tests.support.children import Child
from tests.support.helpers import SEED, eventually
from tests.support.served import SECONDS, Served, ServedCluster, retried
from tests.support.varied_mail import varied_mail

PORT = 8000
PROCESSES = 2
CONNECTIONS = 100
"""By default Postfix runs this many SMTP servers, each with a connection to the milter."""
MAIN_CF = f"""\
smtpd_milters = inet:127.0.0.1:{PORT}
inet_protocols = all
smtpd_client_connection_count_limit = 0
smtpd_hard_error_limit = 20
smtpd_timeout = 300s
"""
"""The last two lines are Postfix's usual values, which it would lower when all its servers are busy."""
UWSGI = [
    str(Path(sys.executable).with_name("pyuwsgi")),  # Unlike the project `uwsgi`, it needs no libpython.
    *f"--http-socket 127.0.0.1:{PORT} --processes {PROCESSES} --module web_app".split(),
]
GUNICORN = [sys.executable, *f"-m gunicorn --bind 127.0.0.1:{PORT} --workers {PROCESSES} web_app".split()]
WEB_SERVERS = {
    "uwsgi": UWSGI,
    "uwsgi-master": [*UWSGI, "--master"],
    "uwsgi-threads": [*UWSGI, "--master", "--enable-threads"],
    "gunicorn": GUNICORN,
    "gunicorn-preload": [*GUNICORN, "--preload"],
}


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Served]:
    with ServedCluster(tmp_path_factory.mktemp("node"), 1, WithWorkers) as cluster:
        (only,) = cluster.nodes
        retried(lambda: only.client.config.set("gateway/banner", "hello"), "the banner is set")
        yield only


@pytest.fixture
def host() -> Iterator[Hosts]:
    """One host, whose end is that of all processes that a server has forked there."""
    with Hosts(1) as one:
        yield one


@contextmanager
def serving(host: Hosts, command: list[str], node: Served, folder: Path) -> Iterator[Child]:
    """Run a program that listens at `PORT`."""
    packages = f"{PROGRAMS}:{ROOT}"
    environment = {**os.environ, "HOME": str(folder), "PYTHONPATH": packages, "WORKER_SOCKET": str(socket_of(node))}
    child = Child("the server", host.command(1, command), folder / "server.log", env=environment)
    try:
        eventually(lambda: child.alive() and host.listens(1, PORT, at="127.0.0.1"), SECONDS, "the server listens")
        yield child
    finally:
        child.kill()


def set_delay(node: Served, seconds: int) -> None:
    node.client.greylist.configure({"delay": seconds}, deadline=SECONDS)


@pytest.mark.parametrize("server", WEB_SERVERS)
def test_every_web_server_process_can_greylist_mail(server: str, node: Served, host: Hosts, tmp_path: Path) -> None:
    set_delay(node, 3600)
    mails = varied_mail((SEED, server))
    deferred: list[dict[str, Any]] = []
    answered: Counter[str] = Counter()

    def ask(mail: dict[str, Any]) -> str:
        with host.inside(1), closing(HTTPConnection("127.0.0.1", PORT, timeout=SECONDS)) as connection:
            connection.request("POST", "/", json.dumps(mail))
            response = connection.getresponse()
            answered[response.headers["X-Process"]] += 1
            return response.read().decode()

    with (
        serving(host, WEB_SERVERS[server], node, tmp_path) as child,
        ThreadPoolExecutor(PROCESSES) as clients,
    ):

        def has_each_process_greylisted() -> bool:
            some = list(islice(mails, PROCESSES))
            assert set(clients.map(ask, some)) == {"hello: defer new"}, child.tail()
            deferred.extend(some)
            return len(answered) == PROCESSES and min(answered.values()) >= 10

        eventually(has_each_process_greylisted, SECONDS, "each process has answered")
        assert set(clients.map(ask, deferred)) == {"hello: defer early"}, child.tail()
    assert "Traceback" not in child.log.read_text()


def test_threaded_milter_greylists_mail_on_100_concurrent_postfix_connections(
    node: Served, host: Hosts, system_log: postfix.SystemLog, tmp_path: Path
) -> None:
    mails = list(islice(varied_mail((SEED, "milter")), CONNECTIONS))
    program = [sys.executable, PROGRAMS / "threaded_milter.py", socket_of(node), PORT]
    all_connected = threading.Barrier(CONNECTIONS, timeout=SECONDS)
    with ExitStack() as running:
        milter = running.enter_context(serving(host, [*map(str, program)], node, tmp_path))
        running.enter_context(closing(postfix.Postfix(host, 1, system_log, "permit", main=MAIN_CF))).start()
        clients = running.enter_context(ThreadPoolExecutor(CONNECTIONS))

        def attempt(mail: dict[str, Any]) -> str:
            """Return Postfix's answer to RCPT."""
            address = f"IPV6:{mail['client']}" if ":" in mail["client"] else mail["client"]
            with host.inside(1), smtplib.SMTP(host.address(1), postfix.PORT, mail["helo"], SECONDS) as smtp:
                assert smtp.docmd("XCLIENT", f"ADDR={address}")[0] == 220
                smtp.ehlo()
                smtp.mail(mail["sender"])
                all_connected.wait()
                code, text = smtp.rcpt(mail["recipient"])
            return f"{code} {text.decode()}"

        def answers() -> Counter[str]:
            return Counter(clients.map(attempt, mails))

        def have_all_passed() -> bool:
            found = answers()
            assert found.keys() <= {"450 4.2.0 hello: early", "250 2.1.5 Ok"}, milter.tail()
            return found == {"250 2.1.5 Ok": CONNECTIONS}

        set_delay(node, 3600)
        assert answers() == {"450 4.2.0 hello: new": CONNECTIONS}, milter.tail()
        assert answers() == {"450 4.2.0 hello: early": CONNECTIONS}, milter.tail()
        set_delay(node, 1)
        eventually(have_all_passed, SECONDS, "all mail has waited")
