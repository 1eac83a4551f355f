"""What a running service discloses, and to whom, as docs/background/security.md states it."""

import time
from collections.abc import Iterator
from contextlib import closing
from http.client import HTTPSConnection
from pathlib import Path
from urllib.parse import urlsplit

import pytest

import raftcluster
from raftcluster import Service
from raftcluster.cli.serve import serve
from raftcluster.mail.quarantine.envelope import Envelope
from raftcluster.membership.trust.keystore import Keystore
from raftcluster.server.web import tokens
from raftcluster.server.web.routes import TOKEN_HEADER
from raftcluster.transport.connect import dial_any_cluster, dial_untrusted
from tests.support.clusters import Cluster
from tests.support.commands import run
from tests.support.helpers import eventually, free_ports
from tests.support.parts import backend_of
from tests.support.web_client import WebClient

pytestmark = pytest.mark.usefixtures("real_nodes")

HOUR = 3600
PUBLIC_FIELDS = {
    *("cluster", "root", "name", "instance", "port", "accepts_changes"),
    *("product", "products", "version", "schema", "migrating", "migrated", "upcoming", "raftcluster.safe-defaults"),
    *("protocol", "oldest", "kind", "messages", "streams"),
}
"""The fields of a greeting. Anyone can read them, so the security page must cover each new one."""


@pytest.fixture(scope="module")
def service(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Service]:
    """A node with a setting, a waiting sender, a held message, and an address that is only in the mail log."""
    path = tmp_path_factory.mktemp("security")
    raftcluster.init(path, cluster="test", node="mx0", listen=("127.0.0.1", *free_ports(1)))
    anywhere = ("127.0.0.1", 0)
    with Service(path, policy=None, web=anywhere, quarantine=anywhere, nameservers="none", ready_seconds=60) as service:
        node = service.node
        node.config.set("setting", "former value", deadline=30)
        node.config.set("setting", "current value", deadline=30)
        node.greylist.check(client="192.0.2.1", sender="waiting@example.net", recipient="ann@example.org", deadline=30)
        node.maillog.write("quarantine", "Held", sender="logged@example.net")
        envelope = Envelope("held@example.net")
        envelope.rcpt("ann@example.org")
        assert node._mail.quarantine.held_mail is not None
        node._mail.quarantine.held_mail.hold(envelope, b"Subject: held subject\r\n\r\nheld body\r\n")
        yield service


@pytest.fixture
def web(service: Service) -> WebClient:
    return WebClient(service.node._directory.path)


def test_service_addresses_default_to_loopback() -> None:
    settings = serve.make_context("serve", ["--web"]).params
    assert settings["quarantine"] is None
    for name in ("policy", "web", "release"):
        assert "127.0.0.1" in str(settings[name]), name


def test_greeting_to_an_unauthenticated_peer_contains_only_public_fields(service: Service) -> None:
    with closing(dial_untrusted(service.node._mesh.address)) as stream:
        assert stream.greeting.keys() <= PUBLIC_FIELDS


def test_unauthenticated_peer_cannot_inject_control_characters_into_the_log(
    service: Service, caplog: pytest.LogCaptureFixture
) -> None:
    node = service.node
    request = Keystore(node._directory, node.cluster_id, node.id).request(1)
    with closing(dial_any_cluster(node._mesh.address, "")) as stream:
        stream.receive()
        stream.send({"returning": "a\nforged\x1b[2J", "nonce": bytes(16), "time": 0, "request": request, "proofs": []})
        assert stream.receive()["refused"] == "no-member"
    lines = [line for line in caplog.messages if "forged" in line]
    assert {line.isprintable() for line in lines} == {True}


def test_tokens_have_the_documented_default_lifetimes(service: Service, web: WebClient) -> None:
    def in_hours(expires: float) -> int:
        return round((expires - time.time()) / HOUR)

    assert run(service.node._directory.path, "invite", "mx1").returncode == 0
    (invitation,) = service.node.tokens.list()
    assert in_hours(invitation.expires / 1000) == 1
    assert in_hours(web.control.web_token()["expires"]) == 12
    assert in_hours(web.control.web_token(desk="Ann")["expires"]) == 12
    assert not web.control.web_token(metrics=True)["expires"]


def test_metrics_contain_no_mail_addresses(web: WebClient) -> None:
    eventually(lambda: "waiting@example.net" in str(web.overview()))
    status, metrics = web.get("/metrics", web.control.web_token(metrics=True)["token"])
    assert status == 200
    assert "@example" not in metrics


@pytest.mark.slow
@pytest.mark.parametrize("method", ["POST", "PUT", "DELETE"])
def test_status_page_is_read_only(web: WebClient, method: str) -> None:
    headers = {TOKEN_HEADER: web.control.web_token()["token"]}
    for path in ("/", "/overview", "/metrics", "/report/1d"):
        with closing(HTTPSConnection(urlsplit(web.url).netloc, context=web.context, timeout=30)) as connection:
            connection.request(method, path, headers=headers)
            assert connection.getresponse().status == 405, path


@pytest.mark.slow
def test_status_page_token_is_valid_only_on_the_issuing_node(tmp_path: Path) -> None:
    with Cluster(tmp_path, 2) as cluster:
        cluster.stop(0)
        with Service(cluster.path(0), policy=None, web="127.0.0.1:0", nameservers="none", ready_seconds=60) as issuer:
            token = WebClient(cluster.path(0)).control.web_token()["token"]
            assert tokens.scope_of(token, tokens.secret(backend_of(issuer.node)), time.time()) == "page"
            assert tokens.scope_of(token, tokens.secret(backend_of(cluster.nodes[1])), time.time()) is None


@pytest.mark.parametrize("options", [["--without-mail"], []], ids=["without mail", "with mail"])
def test_backup_contains_only_the_documented_data(
    service: Service, web: WebClient, tmp_path: Path, options: list[str]
) -> None:
    directory = service.node._directory.path
    link = web.control.web_token(desk="Ann")["token"]
    file = tmp_path / "backup"
    assert run(directory, "backup", *options, str(file)).returncode == 0
    assert file.stat().st_mode & 0o777 == 0o600
    content = file.read_bytes()
    for included in (b"waiting@example.net", b"former value", b"current value", b"held@example.net", b"held subject"):
        assert included in content
    assert (b"held body" in content) == (not options)
    for excluded in (
        b"logged@example.net",
        b"PRIVATE KEY",
        tokens.secret(backend_of(service.node)),
        link[-20:].encode(),
    ):
        assert excluded not in content
