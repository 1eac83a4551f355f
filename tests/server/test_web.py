"""The web server of real nodes. tests/long/monitoring adds a browser and Prometheus."""

import json
import re
import socket
import ssl
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path

import pytest
import trustme
from click.testing import CliRunner
from hypothesis import given
from hypothesis import strategies as st

import raftcluster
from raftcluster import Service
from raftcluster.cli.main import main
from raftcluster.errors import AddressInUse, Refusal, Rejected
from raftcluster.server.web import routes as web_routes
from raftcluster.server.web import server as web_server
from raftcluster.server.web import tokens
from raftcluster.server.web.readiness import unready_reason
from raftcluster.server.web.routes import TOKEN_HEADER
from tests.support.checkout import ROOT
from tests.support.clusters import Cluster
from tests.support.helpers import eventually, free_ports
from tests.support.parts import backend_of
from tests.support.policy_client import PolicyClient
from tests.support.web_client import WebClient

pytestmark = pytest.mark.usefixtures("real_nodes")

PRIVATE = ("/metrics", "/overview", "/report/1d", "/report/7d")


def init_node(path: Path) -> Path:
    raftcluster.init(path, cluster="test", node="mx0", listen=("127.0.0.1", free_ports(1)[0]))
    return path


@pytest.fixture(scope="module")
def service(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Service]:
    path = init_node(tmp_path_factory.mktemp("web"))
    with Service(path, policy="inet:127.0.0.1:0", deadline=30, web="127.0.0.1:0", ready_seconds=60) as service:
        yield service


@pytest.fixture
def web(service: Service) -> WebClient:
    return WebClient(service.node._directory.path)


def ask(web: WebClient, sender: str) -> str:
    with PolicyClient(web.control.status()["policy"]["address"]) as postfix:
        return postfix.ask(sender=sender)


@pytest.mark.slow
def test_only_probes_and_static_files_are_public(web: WebClient) -> None:
    assert [web.get("/live"), web.get("/ready")] == [(200, "live\n"), (200, "ready\n")]
    assert web.get("/ready", method="HEAD") == (200, "")
    assert {web.get(path)[0] for path in ("/", "/page.js", "/desk.js", "/page.css")} == {200}
    assert {web.get(path, token)[0] for path in PRIVATE for token in ("", "é", web.token[:-1])} == {401}
    assert web.get("/../web/secret", web.token)[0] == 404
    assert web.get("/overview", web.token, "POST")[0] == web.get("/unknown", web.token, "POST")[0] == 405


def test_token_is_accepted_when_a_proxy_adds_basic_auth(web: WebClient) -> None:
    script = web.get("/elements.js")[1]
    assert TOKEN_HEADER in script
    assert "Authorization" not in script
    for token, status in ((web.token, 200), (web.token[:-1], 401)):
        with closing(web.connect()) as connection:
            connection.request("GET", "/overview", headers={"Authorization": "Basic YTpi", TOKEN_HEADER: token})
            assert connection.getresponse().status == status


def test_liveness_probe_responds_while_token_validation_hangs(web: WebClient, monkeypatch: pytest.MonkeyPatch) -> None:
    token, read_secret = web.token, tokens.secret
    thawed = threading.Event()
    reads = []

    def hanging_read(node: raftcluster.Node) -> bytes:
        reads.append(node)
        thawed.wait(20)
        return read_secret(node)

    with monkeypatch.context() as patch, ExitStack() as cleanup:
        cleanup.callback(thawed.set)
        patch.setattr(tokens, "secret", hanging_read)
        patch.setattr(web_routes, "WEB_SECRET_SECONDS", 0.01)
        assert web.get("/metrics", token)[0] == 503
        assert web.get("/metrics", token)[0] == 503
        assert web.get("/live") == (200, "live\n")
        eventually(lambda: len(reads) == 1)
    assert web.get("/metrics", token)[0] == 200


def test_token_scope_and_expiry_are_enforced(service: Service, web: WebClient) -> None:
    token = web.control.web_token(metrics=True)["token"]
    assert [web.get(path, token)[0] for path in PRIVATE] == [200, 403, 403, 403]
    assert web.get("/overview", token.replace("metrics", "page"))[0] == 401
    issued, secret = web.control.web_token(lifetime=60), tokens.secret(backend_of(service.node))
    assert [tokens.scope_of(issued["token"], secret, issued["expires"] + n) for n in (-1, 0)] == ["page", None]
    for lifetime in (0, float("nan"), float("inf"), "1h"):
        with pytest.raises(Rejected, match="lifetime"):
            web.control.web_token(lifetime=lifetime)


@pytest.mark.nightly
@pytest.mark.slow
@given(st.text() | st.text().map("page.never.".__add__))
def test_arbitrary_text_is_not_a_valid_token(text: str) -> None:
    assert tokens.scope_of(text, bytes(32), 0) is None


def test_printed_login_link_works_until_revoked(service: Service, web: WebClient) -> None:
    command = ["-C", str(service.node._directory.path), "web"]
    url, token = CliRunner().invoke(main, [*command, "token"]).stdout.strip().split("#token=")
    assert (url, web.get("/overview", token)[0]) == (web.url, 200)
    assert CliRunner().invoke(main, [*command, "revoke"]).exit_code == 0
    assert web.get("/overview", token)[0] == 401


@pytest.mark.slow
def test_metrics_count_greylist_checks(web: WebClient) -> None:
    ask(web, "counted@example.net")
    deferred = web.control.status()["policy"]["defer"]
    eventually(lambda: web.metric("raftcluster_checks_total", action="defer", node="mx0") == deferred)
    assert web.metric("raftcluster_policy_duration_seconds_count") == deferred
    assert web.metric("raftcluster_greylist_check_duration_seconds_count") == deferred
    assert web.metric("raftcluster_is_leader") == 1
    assert 88 <= web.metric("raftcluster_certificate_remaining_seconds") / 86_400 <= 90


def test_alert_rules_dashboard_and_docs_match_the_exported_metrics(web: WebClient) -> None:
    served = set(re.findall(r"# TYPE raftcluster_(\w+)", web.get("/metrics", web.token)[1]))
    rules, dashboard = (CliRunner().invoke(main, ["web", name]).stdout for name in ("rules", "dashboard"))
    assert json.loads(dashboard)["panels"]
    assert "- alert:" in rules
    assert set(re.findall(r"raftcluster_(\w+?)(?:_bucket)?\b", rules + dashboard)) <= served
    assert served <= set(re.findall(r"`(\w+)`", (ROOT / "docs/reference/metrics.md").read_text()))


def test_alert_rules_and_dashboard_panels_keep_their_order() -> None:
    rules = re.findall(r"^      - alert: Raftcluster(\w+)", raftcluster.alert_rules(), re.MULTILINE)
    assert rules[3:7] == ["NoSpareVoter", "DegradedChecks", "SlowChecks", "FrequentElections"]
    titles = {panel["id"]: panel["title"] for panel in json.loads(raftcluster.dashboard())["panels"]}
    assert [titles[n] for n in (5, 6, 7, 11)] == ["Certificate days", "Greylist records", "Checks", "Linked members"]


@pytest.mark.slow
def test_concurrent_requests_generate_a_report_only_once(service: Service, web: WebClient) -> None:
    ask(web, "<b>bold</b>@example.net")
    assert service.node.maillog.flush(60)
    calls = []
    go = threading.Event()
    report = service.node._mail.report
    make = report.article

    def held(since: float) -> str:
        calls.append(since)
        go.wait(120)
        return make(since)

    report.article = held
    with ThreadPoolExecutor() as pool:
        requests = [pool.submit(web.get, "/report/1d", web.token) for _ in range(3)]
        eventually(lambda: calls)
        assert ask(web, "meanwhile@example.net").upper().startswith("DEFER")
        assert web.get("/ready")[0] == 200
        go.set()
    [(status, text)] = {web.get("/report/1d", web.token), *(each.result() for each in requests)}
    assert (status, len(calls)) == (200, 1)
    assert "&lt;b&gt;bold" in text


def test_idle_clients_do_not_block_health_probes(web: WebClient) -> None:
    with ExitStack() as stack:
        address = ("127.0.0.1", web.port)
        idle = [stack.enter_context(socket.create_connection(address, 60)) for _ in range(web_server.WEB_CONNECTIONS)]
        assert web.get("/live")[0] == 200
        assert idle[0].recv(1) == b""


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        ({"storage": "full"}, "storage full"),
        ({"commit_index": 10**6}, "catching up"),
        ({"cluster_alarms": [{"code": "catching-up", "subject": "mx0"}]}, "catching up"),
        ({"cluster_alarms": [{"code": "storage", "subject": "mx0"}]}, "the disk does not take writes"),
        ({"cluster_alarms": [{"code": "storage", "subject": "mx1"}]}, ""),
        ({"cluster_alarms": [{"code": "no-quorum", "subject": ""}]}, "no quorum"),
        ({"cluster_alarms": [{"code": "background", "subject": "mx0"}]}, "background work fails"),
        ({"leader": None, "state_age": 1.0}, ""),
        ({"leader": None, "state_age": 4.0}, "no leader"),
        ({"arbiters": ["mx0"]}, "an arbiter takes no checks"),
        ({"starting": True}, "starting"),
        ({"failure": "/private/path"}, "the node has failed"),
    ],
)
def test_readiness_check_reports_why_the_node_is_not_ready(
    service: Service, change: dict[str, object], reason: str
) -> None:
    assert unready_reason(service.node.status() | change) == reason


@pytest.mark.slow
def test_single_web_server_reports_the_state_of_the_whole_cluster(tmp_path: Path, service: Service) -> None:
    def with_certificate_of(path: Path) -> WebClient:
        folder = max((path / "certificates").glob("[0-9]*"), key=lambda each: int(each.name))
        client = WebClient(cluster.path(0))
        client.context.load_cert_chain(folder / "node.pem", folder / "node.key")
        return client

    def states() -> list[str]:
        return [each["state"] for each in web.overview()["members"]]

    with Cluster(tmp_path, 2) as cluster:
        cluster.stop(0)
        with Service(cluster.path(0), policy=None, web="127.0.0.1:0", ready_seconds=60) as first:
            web, other = WebClient(cluster.path(0)), cluster.nodes[1]
            other.greylist.check(client="192.0.2.1", sender="a@example.net", recipient="b@example.org", deadline=30)
            [row] = eventually(lambda: web.overview()["waiting"])
            assert (row["sender"], row["reason"], row["node"]) == ("a@example.net", "new", "mx1")
            assert [with_certificate_of(cluster.path(n)).get("/metrics")[0] for n in (0, 1)] == [200, 200]
            with pytest.raises(OSError):
                with_certificate_of(service.node._directory.path).get("/metrics")
            first.node.greylist.configure({"privacy": True}, deadline=30)
            assert first.node.overview()["waiting"] is None

            eventually(lambda: states() == ["up", "up"])
            cluster.stop(1)
            eventually(lambda: web.get("/ready") == (503, "not ready: no leader\n"))
            eventually(lambda: states() == ["up", "unlinked"])
            eventually(lambda: WebClient(cluster.path(0)).metric("raftcluster_spare_voters") == -1)
            assert web.get("/live")[0] == 200


@pytest.mark.slow
def test_web_server_reloads_its_certificate_without_a_restart(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    authority = trustme.CA()
    own = authority.issue_cert("127.0.0.1")
    with Service(init_node(tmp_path), policy=None, web="127.0.0.1:0", ready_seconds=60):
        web = WebClient(tmp_path)
        before = web.control.status()["web"]
        own.cert_chain_pems[0].write_to_path(tmp_path / "web/certificate.pem")
        eventually(lambda: "cannot be used" in caplog.text)
        assert web.get("/live")[0] == 200
        own.private_key_pem.write_to_path(tmp_path / "web/key.pem")
        eventually(lambda: web.control.status()["web"] != before)
        web.context = ssl.create_default_context(cadata=authority.cert_pem.bytes().decode())
        assert web.get("/live")[0] == 200
    (tmp_path / "web/key.pem").write_text("damaged")
    with pytest.raises(Refusal, match="remove both files"), Service(tmp_path, policy=None, web="127.0.0.1:0"):
        pass
    (tmp_path / "web/key.pem").write_bytes(bytes(2**20 + 1))
    with pytest.raises(Refusal, match=r"has more than.*\.pem"), Service(tmp_path, policy=None, web="127.0.0.1:0"):
        pass


@pytest.mark.slow
def test_tornado_is_required_only_if_the_web_server_is_enabled(
    tmp_path: Path, web: WebClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    with (
        pytest.raises(AddressInUse, match="--web"),
        Service(init_node(tmp_path), policy=None, web=("127.0.0.1", web.port)),
    ):
        pass
    monkeypatch.delitem(sys.modules, "raftcluster.server.web.server")
    monkeypatch.setitem(sys.modules, "tornado.httpserver", None)
    with (
        pytest.raises(Refusal, match=r"extra `web`: .* install .*tornado"),
        Service(tmp_path, policy=None, web="127.0.0.1:0"),
    ):
        pass
    with Service(tmp_path, policy=None, ready_seconds=60):
        assert "serve --web" in CliRunner().invoke(main, ["-C", str(tmp_path), "web", "token"]).stderr
    assert not (tmp_path / "web").exists()
