"""A WSGI application that checks the mail in each request. The variable WORKER_SOCKET names its node."""

import json
import os
from typing import Any

from raftcluster import Worker

worker = Worker(os.environ["WORKER_SOCKET"])
BANNER = worker.config.get("gateway/banner")  # Most servers fork after this call.


def application(environ: dict[str, Any], start_response: Any) -> list[bytes]:
    mail = json.loads(environ["wsgi.input"].read(int(environ["CONTENT_LENGTH"])))
    verdict = worker.greylist.check(**mail, deadline=15)
    start_response("200 OK", [("X-Process", str(os.getpid()))])
    return [f"{BANNER}: {verdict.action} {verdict.reason}".encode()]
