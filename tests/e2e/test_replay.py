"""A small run of `./run bench --replay`, and its requests beside those of a real Postfix."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

from benchmarks.replay import schedules, traffic
from benchmarks.replay.delivery import to_request
from tests.e2e.daemons import fixed_policy
from tests.e2e.daemons.postfix import DOMAIN, Postfix, SystemLog
from tests.e2e.hosts import Hosts
from tests.support.checkout import ROOT
from tests.support.helpers import eventually


@pytest.mark.nightly
def test_simulated_policy_request_equals_a_real_postfix_request(
    hosts: Hosts, system_log: SystemLog, tmp_path: Path
) -> None:
    client = traffic.SmtpClient("192.0.2.7", f"client.{DOMAIN}")
    mail = traffic.Envelope(0, traffic.SINGLE, "a@example.net", f"b@{DOMAIN}", traffic.Fleet([client], schedules.never))
    log = tmp_path / "requests"
    policy = hosts.start(1, "policy", [sys.executable, fixed_policy.__file__, "10023", "DEFER"], log)
    postfix = Postfix(hosts, 1, system_log, "check_policy_service inet:127.0.0.1:10023")
    try:
        postfix.start()
        eventually(lambda: hosts.listens(1, 10023, at="127.0.0.1"), 30, "the policy service listens")
        postfix.send(client.address, mail.sender, mail.recipient)
    finally:
        postfix.close()
        policy.stop()
    real = dict(line.split("=", 1) for line in log.read_text().split())
    ours = to_request(mail, client, real["instance"]) | {name: real[name] for name in ("client_port", "server_address")}
    assert list(ours.items()) == list(real.items())[: len(ours)]  # Later versions append attributes.


@pytest.mark.nightly
def test_greylisting_delays_less_legitimate_mail_than_postgrey(tmp_path: Path) -> None:
    file = tmp_path / "rows.json"
    command = [sys.executable, "-m", "benchmarks.replay", "--messages=300", "--warm-up=0", f"--json={file}"]
    subprocess.run(command, cwd=ROOT, check=True, timeout=240)
    rows = {row["label"].strip("*"): row for row in json.loads(file.read_text())}

    pools, replies = rows[traffic.NAME_AND_SPF], rows["replies to local users: delayed"]
    assert pools["postgrey"] < pools["ours"] == 100
    assert replies["postgrey"] > replies["ours"] == 0
    assert rows[traffic.PROVIDER]["postgrey"] > 90, "postgrey has not read its lists"
    delivered = rows["all legitimate mail: passed in the end"]
    assert delivered["ours"] == delivered["postgrey"] == delivered["messages"]
    for kind in (traffic.ONCE, traffic.OTHER_HOSTS, traffic.FORGED_SENDER, traffic.SPF_ONCE):
        assert rows[kind]["ours"] <= rows[kind]["postgrey"] < rows[kind]["messages"] / 2, kind
