"""A real Postfix that asks the policy service of the imitated Kubernetes, and a steady flow of mail to it."""

from __future__ import annotations

import itertools
import re
import smtplib
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager

from tests.e2e.containers.kubernetes import CLIENT, SERVICE_ADDRESS, Kubernetes
from tests.e2e.daemons.postfix import DOMAIN, PORT, Postfix, Reply, SystemLog
from tests.support.manifests import FOLDER

PAUSE_SECONDS = 0.25
_SERIAL = itertools.count()


@contextmanager
def postfix(cluster: Kubernetes, log: SystemLog) -> Iterator[Postfix]:
    """Run Postfix with the restriction that the manifests print."""
    (restriction,) = re.findall(r"check_policy_service \{.*\}", (FOLDER / "kubernetes.yaml").read_text())
    restriction = restriction.replace("raftcluster-policy", SERVICE_ADDRESS)
    # Postfix keeps a policy connection for minutes. These settings have it also open new ones, as a busy site does.
    with closing(Postfix(cluster.hosts, CLIENT, log, restriction, main="max_use = 4\n")) as server:
        server.start()
        yield server


def offer_new_mail(cluster: Kubernetes) -> Reply:
    """Return the reply to a mail from an unknown network and sender, which greylisting has to defer."""
    serial = next(_SERIAL)
    with cluster.hosts.inside(CLIENT), smtplib.SMTP(cluster.hosts.address(CLIENT), PORT, "client.test", 60) as smtp:
        smtp.docmd("XCLIENT", f"ADDR=11.{serial // 256}.{serial % 256}.1 NAME=[UNAVAILABLE]")
        smtp.helo()
        smtp.mail(f"someone@sender{serial}.test")
        code, text = smtp.rcpt(f"box@{DOMAIN}")
    return Reply(code, text.decode())


@contextmanager
def flowing_mail(cluster: Kubernetes) -> Iterator[list[Reply]]:
    """Offer new mail all the time, and collect the replies."""
    replies: list[Reply] = []
    ended = threading.Event()

    def send() -> None:
        while not ended.wait(PAUSE_SECONDS):
            replies.append(offer_new_mail(cluster))

    with ThreadPoolExecutor(1) as thread:
        sending = thread.submit(send)
        try:
            yield replies
        finally:
            ended.set()
        sending.result()
