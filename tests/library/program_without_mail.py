"""A program that uses clusters without mail, and prints the mail code that it has loaded after each step.

Its arguments are an empty folder and two free ports.
"""

import ssl
import sys
from contextlib import closing
from http.client import HTTPSConnection
from pathlib import Path

import raftcluster
from raftcluster import Client, Node, NodeHealth, Service
from raftcluster.events.system_log import SystemLog
from raftcluster.testing import Cluster
from tests.support.helpers import eventually

NO_SYSTEM_LOG = SystemLog(journal=None, syslog=None)


def report(step: str, node: Node) -> None:
    has_mail = node.status()["mail"]
    loaded = sorted(name for name in sys.modules if name.split(".")[:2] == ["raftcluster", "mail"])
    print(f"{step}: mail={has_mail}, loaded={loaded}")


def read_pages(path: Path, port: int) -> None:
    token = Client(path / "control.sock").web_token()["token"]
    context = ssl.create_default_context(cafile=path / "web/certificate.pem")
    for page in ("/", "/overview", "/metrics", "/live"):
        with closing(HTTPSConnection("127.0.0.1", port, context=context, timeout=60)) as connection:
            connection.request("GET", page, headers={"Authorization": f"Bearer {token}"})
            answer = connection.getresponse()
            assert answer.status == 200, (page, answer.read())


def quorum_alarm(node: Node) -> str | None:
    alarms = NodeHealth.from_status(node.status()).alarms
    return next((each.text for each in alarms if each.code == "no-quorum" and each.text.count("down") == 2), None)


def main(path: Path, port: int, web_port: int) -> None:
    raftcluster.init(path, cluster="jobs", node="app1", listen=("127.0.0.1", port), mail=False)
    with Node.open(path, outlet=NO_SYSTEM_LOG) as node:
        report("node", node)
    with Service(path, web=("127.0.0.1", web_port), outlet=NO_SYSTEM_LOG, ready_seconds=60) as service:
        read_pages(path, web_port)
        report("service", service.node)
    with Cluster(3, mail=False) as cluster:
        cluster.kill(1)
        cluster.kill(2)
        print("alarm:", eventually(lambda: quorum_alarm(cluster[0]), what="the alarm no-quorum"))
        cluster.check()
        report("cluster", cluster[0])


if __name__ == "__main__":
    main(Path(sys.argv[1], "app1"), int(sys.argv[2]), int(sys.argv[3]))
