"""The CPU that a request costs one of three nodes, and the time of checks beside such requests.

`python -m tests.long.monitoring.cost` turns the caches off; with `--cached` they are as shipped.
"""

import os
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from statistics import quantiles

from raftcluster import Service
from raftcluster.mail.report import extension as report_extension
from raftcluster.server.web import routes
from tests.support.helpers import memory
from tests.support.policy_client import PolicyClient
from tests.support.served import ServedCluster
from tests.support.web_client import WebClient

ENTRIES = 50_000


def measure(web: WebClient, path: str, count: int) -> float:
    """Milliseconds of CPU per request in all threads but the client's, the node's idle work included."""
    with closing(web.connect()) as connection:
        before = time.process_time() - time.thread_time()
        for _ in range(count):
            connection.request("GET", path, headers={"Authorization": f"Bearer {web.token}"})
            answer = connection.getresponse()
            assert answer.read()
            assert answer.status == 200
        return 1000 * (time.process_time() - time.thread_time() - before) / count


def checks(postfix: PolicyClient) -> str:
    times = []
    for _ in range(500):
        began = time.monotonic()
        postfix.ask(sender=f"a@{time.monotonic_ns()}.example.net")
        times.append(1000 * (time.monotonic() - began))
    cuts = quantiles(times, n=20)
    return f"median {cuts[9]:.1f} ms, 95 % {cuts[18]:.1f} ms"


def scrape(web: WebClient, pause: float, done: threading.Event) -> None:
    with closing(web.connect()) as connection:
        while not done.wait(pause):
            connection.request("GET", "/metrics", headers={"Authorization": f"Bearer {web.token}"})
            assert connection.getresponse().read()


def main() -> None:
    if "--cached" not in sys.argv:
        routes.WEB_STATUS_SECONDS = routes.WEB_OVERVIEW_SECONDS = report_extension.WEB_REPORT_SECONDS = 0
    with tempfile.TemporaryDirectory(dir=memory()) as folder, ServedCluster(Path(folder), 3) as cluster:
        cluster.grow()
        third = cluster.next_node()
        third.join(cluster.nodes[0])
        service = Service(third.directory, policy=third.policy, web="127.0.0.1:0", ready_seconds=60, dedicated=True)
        with service, PolicyClient(third.policy) as postfix, ThreadPoolExecutor() as pool:
            web = WebClient(third.directory)
            checks(postfix)  # The join causes work for a while.
            for pause in (0.1, 0.0):
                print(f"checks alone: {checks(postfix)}")
                done = threading.Event()
                scrapes = pool.submit(scrape, web, pause, done)
                try:
                    print(f"checks beside /metrics with pauses of {pause} s: {checks(postfix)}")
                finally:
                    done.set()
                scrapes.result()
            for path, count in (("/metrics", 100), ("/ready", 100), ("/overview", 20)):
                print(f"{path}: {measure(web, path, count):.1f} ms CPU", flush=True)
            for n in range(ENTRIES):
                service.node.maillog.write("greylisting", "accepted", client="192.0.2.1", sender=f"a@{n}.example.net")
                if n % 10_000 == 9_999:
                    service.node.maillog.flush(60)
            before = os.times().children_user
            own = measure(web, "/report/1d", 1)
            print(
                f"report of {ENTRIES} entries: {own:.0f} ms CPU, its process {os.times().children_user - before:.1f} s"
            )
            report = pool.submit(measure, web, "/report/7d", 1)
            print(f"checks beside a report: {checks(postfix)}", flush=True)
            report.result()


if __name__ == "__main__":
    main()
