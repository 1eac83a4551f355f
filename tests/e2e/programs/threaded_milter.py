"""A greylisting milter on pymilter: `python threaded_milter.py SOCKET PORT`.

libmilter calls it on threads that it has started in C. They all share one worker.
"""

import socket
import sys
from typing import Any

import Milter
import milter

from raftcluster import Worker

SECONDS = 60
SETTINGS = 10
"""It reads so many settings for each recipient, as a product with rules for each user does."""

worker = Worker(sys.argv[1])


class Greylisting(Milter.Base):
    def connect(self, name: str, family: int, address: Any) -> int:
        self.client = address[0]
        return Milter.CONTINUE

    def envfrom(self, sender: str, *options: str) -> int:
        self.sender = sender.strip("<>")
        return Milter.CONTINUE

    def envrcpt(self, recipient: str, *options: str) -> int:
        for number in range(SETTINGS):
            worker.config.get(f"gateway/setting-{number}")
        banner = worker.config.get("gateway/banner")
        recipient = recipient.strip("<>")
        verdict = worker.greylist.check(client=self.client, sender=self.sender, recipient=recipient, deadline=SECONDS)
        if verdict.action == "pass" and not verdict.degraded:
            return Milter.CONTINUE
        self.setreply("450", "4.2.0", f"{banner}: {verdict.reason}")
        return Milter.TEMPFAIL


if __name__ == "__main__":
    Milter.factory = Greylisting
    milter.setbacklog(socket.SOMAXCONN)
    Milter.runmilter("greylisting", f"inet:{sys.argv[2]}@127.0.0.1")
