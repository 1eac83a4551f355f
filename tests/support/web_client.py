"""A client of a node's web server that verifies its certificate, and nodes that serve it."""

import json
import smtplib
import ssl
from contextlib import closing
from email.header import Header
from functools import cached_property
from http.client import HTTPSConnection
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from prometheus_client.parser import text_string_to_metric_families

from raftcluster.assembly.client import Client
from tests.support.helpers import free_ports
from tests.support.served import LongDeadlineServed


class WebClient:
    def __init__(self, directory: Path) -> None:
        self.control = Client(directory / "control.sock", timeout=60)
        self.url = self.control.status()["web"]["url"]
        self.port = urlsplit(self.url).port
        self.token = self.control.web_token()["token"]
        self.context = ssl.create_default_context(cafile=directory / "web/certificate.pem")

    def connect(self) -> HTTPSConnection:
        return HTTPSConnection("127.0.0.1", self.port, context=self.context, timeout=120)

    def get(self, path: str, token: str = "", method: str = "GET", body: str | None = None) -> tuple[int, str]:
        with closing(self.connect()) as connection:
            connection.request(method, path, body, headers={"Authorization": f"Bearer {token}"} if token else {})
            answer = connection.getresponse()
            return answer.status, answer.read().decode()

    @cached_property
    def desk_token(self) -> str:
        return str(self.control.web_token(desk="Ann Müller")["token"])

    def desk(self, call: str, /, **arguments: object) -> Any:
        """Call the help desk as Ann Müller. Return the result, or the status and text of a refusal."""
        status, text = self.get(f"/desk/{call}", self.desk_token, "POST", json.dumps(arguments))
        return json.loads(text) if status == 200 else f"{status} {text}"

    def overview(self) -> Any:
        return json.loads(self.get("/overview", self.token)[1])

    def metric(self, name: str, **labels: str) -> float:
        """The sum of the series with these labels."""
        families = text_string_to_metric_families(self.get("/metrics", self.token)[1])
        samples = [sample for family in families for sample in family.samples if sample.name == name]
        return sum(each.value for each in samples if labels.items() <= each.labels.items())


def hold(
    port: int, sender: str, recipients: list[str], subject: str, *, shown: str = "", mark: str = "X-Spam: Yes"
) -> None:
    """Hand a mail to the quarantine at `port`, as Postfix does. `shown` is a From header that is not the sender."""
    encoded = Header(subject).encode(linesep="\r\n")
    message = f"From: {shown or sender}\r\nSubject: {encoded}\r\n{mark}\r\n\r\nthe body\r\n"
    with closing(smtplib.LMTP("127.0.0.1", port, local_hostname="mx.test", timeout=60)) as lmtp:
        lmtp.ehlo()
        assert lmtp.docmd(f"MAIL FROM:<{sender}>")[0] == 250
        assert {lmtp.docmd(f"RCPT TO:<{each}>")[0] for each in recipients} == {250}
        assert lmtp.data(message.encode())[0] == 250


class WebServed(LongDeadlineServed):
    """Keeps its web port when it is restarted."""

    web_port = 0

    def command(self) -> list[str]:
        self.web_port = self.web_port or free_ports(1)[0]
        return [*super().command(), "--web", f"127.0.0.1:{self.web_port}"]
