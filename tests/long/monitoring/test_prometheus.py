"""Metrics, alert rules and the dashboard's queries in Prometheus, which is set up as the manual says."""

import json
import re
import shutil
import subprocess
from contextlib import closing, suppress
from functools import partial
from http.client import HTTPConnection
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

import pytest

import raftcluster
from tests.support.checkout import ROOT
from tests.support.children import Child
from tests.support.helpers import eventually, free_ports
from tests.support.policy_client import PolicyClient
from tests.support.served import ServedCluster
from tests.support.web_client import WebClient

pytestmark = pytest.mark.nightly(part="browser")

RULES = "raftcluster.rules.yml"
SERIES = {  # well for two hours, then bad for two
    "has_leader": "1x120 0x120",
    "is_leader": "1x241",
    "member_linked": "1x120 0x120",
    'member_linked member="web1"': "0x241",  # An observer that is down is left to the alarm `observers-down`.
    'member_is_observer member="web1"': "1x241",
    "voters": "3x241",
    "spare_voters": "1x120 0x120",
    "degraded_checks_total": "0x120 0+1x120",
    'policy_duration_seconds_bucket le="1.0"': "0+1x120 120x120",
    'policy_duration_seconds_bucket le="2.5"': "0+1x241",
    'policy_duration_seconds_bucket le="+Inf"': "0+1x241",
    "term": "1x120 1+1x120",
    "storage_ok": "1x120 0x120",
    "disk_size_bytes": "1000x241",
    "disk_free_bytes": "200x120 200-1x120",
    "certificate_remaining_seconds": "5000000x120 86400x120",
    'alarm alarm="clock",level="warning"': "_x120 1x120",
}


def promtool(*arguments: str | Path, given: str = "") -> None:
    done = subprocess.run(["promtool", *arguments], input=given, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def test_each_alert_rule_fires_only_under_its_condition(tmp_path: Path) -> None:
    (tmp_path / RULES).write_text(raftcluster.alert_rules())
    series = [{"series": 'up{job="raftcluster-mx1"}', "values": "1x120 0x120"}]
    for key, values in SERIES.items():
        name, _, labels = key.partition(" ")
        series.append({"series": f'raftcluster_{name}{{cluster="mail",node="mx1",{labels}}}', "values": values})
    names = re.findall(r"alert: (\w+)", raftcluster.alert_rules())
    firing = [{"labels": f'{{alertname="{name}"}}', "value": 1} for name in names]
    checks = [
        {"expr": "ALERTS", "eval_time": "115m", "exp_samples": []},
        {"expr": 'count by (alertname) (ALERTS{alertstate="firing"})', "eval_time": "235m", "exp_samples": firing},
    ]
    tests = [{"interval": "1m", "input_series": series, "promql_expr_test": checks}]
    (tmp_path / "test.yml").write_text(json.dumps({"rule_files": [RULES], "tests": tests}))
    promtool("test", "rules", tmp_path / "test.yml")


def test_metrics_pass_promtool_check(web: WebClient) -> None:
    promtool("check", "metrics", given=web.get("/metrics", web.token)[1])


def test_prometheus_has_data_for_every_dashboard_panel(cluster: ServedCluster, tmp_path: Path) -> None:
    def query(expression: str) -> Any:
        with suppress(ConnectionError), closing(HTTPConnection("127.0.0.1", port, timeout=60)) as connection:
            connection.request("GET", f"/api/v1/query?{urlencode({'query': expression})}")
            answer = connection.getresponse()
            assert answer.status in (200, 503), answer.read()
            return answer.status == 200 and json.load(answer)["data"]["result"]

    [(config, job)] = re.findall(
        r"```yaml\n(.*?scrape_configs:\n)(.*?)```", (ROOT / "docs/cluster/monitoring.md").read_text(), re.DOTALL
    )
    for node in cluster.nodes:
        web = WebClient(node.directory)
        (tmp_path / f"{node.name}.token").write_text(web.control.web_token(metrics=True)["token"] + "\n")
        shutil.copy(node.directory / "web/certificate.pem", tmp_path / f"{node.name}.pem")
        config += job.replace("mx1.example.org:9778", f"127.0.0.1:{web.port}").replace("mx1", node.name)
    (tmp_path / RULES).write_text(raftcluster.alert_rules())
    (tmp_path / "prometheus.yml").write_text(config + "global: {scrape_interval: 2s, evaluation_interval: 2s}\n")
    [port] = free_ports(1)
    files = [f"--config.file={tmp_path}/prometheus.yml", f"--storage.tsdb.path={tmp_path}/data"]
    server = Child("prometheus", ["prometheus", *files, f"--web.listen-address=127.0.0.1:{port}"], tmp_path / "log")
    try:
        eventually(partial(query, "sum(up) == 3"))
        with PolicyClient(cluster.nodes[0].policy) as postfix:
            postfix.ask(sender="scraped@example.net")
        cluster.nodes[2].pause()
        eventually(partial(query, 'ALERTS{alertname="RaftclusterMemberDown",member="mx3"}'))
        for panel in json.loads(raftcluster.dashboard())["panels"]:
            expression = panel["targets"][0]["expr"].replace("$cluster", "test").replace("$__rate_interval", "1m")
            eventually(partial(query, expression), what=panel["title"])
        for each in query('{job="raftcluster-mx1"} or ALERTS'):
            print(json.dumps(each))
    finally:
        server.kill()
        cluster.nodes[2].resume()
