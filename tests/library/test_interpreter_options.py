"""A node works under the ordinary options of the interpreter, and warns of nothing."""

import os
import subprocess
import sys

import pytest

import raftcluster
from tests.support.helpers import PATIENCE_SECONDS, free_ports

pytestmark = pytest.mark.slow

PROGRAM = """
import smtplib, sys
import raftcluster

kind, folder, lmtp, web = sys.argv[1:]
options = {"nameservers": "none", "quarantine": f"127.0.0.1:{lmtp}", "web": f"127.0.0.1:{web}"}
with getattr(raftcluster, kind)(folder, **options), raftcluster.Client(f"{folder}/control.sock") as client:
    print(client.greylist.check(client="192.0.2.7", sender="a@example.net", recipient="b@example.org").action)
    with smtplib.LMTP("127.0.0.1", int(lmtp), local_hostname="mx1") as postfix:
        postfix.sendmail("a@example.net", ["b@example.org"], b"Subject: held\\r\\n\\r\\n")
    client.config.set("a/b", 1)
    client.backup(f"{folder}.backup")
    print(client.status()["alarms"], len(client.quarantine.search().messages), raftcluster.EXTENSION_STATE)
"""
STRICT = ["-W", "error", "-X", "warn_default_encoding"]


@pytest.mark.parametrize("kind", ["Service", "ServiceProcess"])
@pytest.mark.parametrize("options", [STRICT, [*STRICT, "-X", "lazy_imports=all"]], ids=["strict", "lazy"])
def test_service_works_under_interpreter_options(tmp_path, kind, options):
    port, lmtp, web = free_ports(3)
    raftcluster.init(tmp_path / "node", cluster="mail", node="mx1", listen=("127.0.0.1", port))
    command = [sys.executable, *options, "-c", PROGRAM, kind, tmp_path / "node", str(lmtp), str(web)]
    done = subprocess.run(command, capture_output=True, encoding="utf-8", timeout=4 * PATIENCE_SECONDS)
    assert done.stdout.splitlines() == ["defer", f"{{}} 1 {raftcluster.EXTENSION_STATE}"], done.stderr
    assert "Warning" not in done.stderr


def test_quarantine_without_an_lmtp_port_needs_no_aiosmtpd():
    program = """
import sys
sys.modules["aiosmtpd"] = None
from raftcluster import Envelope
from raftcluster.testing import Cluster

with Cluster(1, quarantine=True) as cluster:
    envelope = Envelope("a@example.net")
    envelope.rcpt("b@example.org")
    assert cluster[0].quarantine.show(cluster[0].quarantine.hold(envelope, b"Subject: held\\r\\n\\r\\n"))
"""
    subprocess.run([sys.executable, "-c", program], check=True, env=os.environ | {"RAFTCLUSTER_NAMESERVERS": "none"})
