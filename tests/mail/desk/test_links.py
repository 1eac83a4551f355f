"""Issuing, withdrawing and revoking the help desk's access links, on real nodes."""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

import raftcluster
from raftcluster import Service
from raftcluster.cli.main import main
from raftcluster.internal.machines import absence
from raftcluster.server.web import desk_links, tokens
from tests.support.clusters import Cluster
from tests.support.helpers import eventually, free_ports
from tests.support.parts import backend_of
from tests.support.web_client import WebClient

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]


class WebPair:
    """Two members with web servers, which need each other for a quorum."""

    def __init__(self, paths: list[Path]) -> None:
        self.paths = paths
        self.services = [serve(path) for path in paths]
        self.webs = [WebClient(path) for path in paths]
        self.wait_for_quorum()

    def wait_for_quorum(self) -> None:
        for service in self.services:
            service.node.wait_ready(60)

    def stop(self, number: int) -> None:
        self.services[number].__exit__(None, None, None)

    def restart(self, number: int) -> None:
        self.services[number] = serve(self.paths[number])
        self.webs[number] = WebClient(self.paths[number])
        self.wait_for_quorum()

    def answers(self, token: str) -> list[int]:
        """Return the status with which each member answers, once it has all changes."""
        for service in self.services:
            service.node.config.revision(consistency="linearizable")
        return [session_status(web, token) for web in self.webs]


def serve(path: Path) -> Service:
    """Start a service that keeps its vote, so that its stop costs its partner the quorum."""
    return Service(path, web="127.0.0.1:0", nameservers="none", give_up_vote=False).__enter__()


def session_status(web: WebClient, token: str) -> int:
    return web.get("/desk/session", token, "POST", "{}")[0]


def command(path: Path, *words: str) -> Result:
    return CliRunner().invoke(main, ["-C", str(path), "web", *words])


def issue(path: Path, name: str) -> str:
    return command(path, "token", "--desk", name).stdout.strip().split("#token=")[1]


@pytest.fixture(scope="module")
def pair(tmp_path_factory: pytest.TempPathFactory) -> Iterator[WebPair]:
    with Cluster(tmp_path_factory.mktemp("links"), 2) as cluster:
        cluster.stop(0)
        cluster.stop(1)
        pair = WebPair([cluster.path(0), cluster.path(1)])
        yield pair
        pair.stop(0)
        pair.stop(1)


def test_revoked_login_link_is_rejected_on_every_host(pair: WebPair, caplog: pytest.LogCaptureFixture) -> None:
    first, second = pair.paths
    ann = issue(first, "Ann")
    bob = issue(first, "Bob")
    assert pair.answers(ann) == [200, 200]
    ids = {each["name"]: each["id"] for each in json.loads(command(second, "links", "--json").stdout)}
    assert ids["Ann"] in command(second, "links").stdout

    assert command(second, "withdraw", ids["Ann"], "--reason", "she has left").exit_code == 0
    assert pair.answers(ann) == [401, 401]
    assert pair.answers(bob) == [200, 200]
    assert "web links` lists the ids" in command(second, "withdraw", ids["Ann"]).stderr

    node = pair.services[0].node
    withdrawn, issued = [each for each in node.audit() if each.subject.endswith(ids["Ann"])]
    assert issued.reason == "the help desk's link for Ann is issued"
    assert withdrawn.reason == "the help desk's link for Ann is withdrawn: she has left"
    assert issued.author == withdrawn.author != ""
    secret = bob.rpartition(".")[2]
    assert secret not in repr(node.config.log())
    assert secret not in caplog.text


def test_revoked_login_link_stays_invalid_after_a_config_rollback(pair: WebPair) -> None:
    config = pair.services[0].node.config
    link = pair.webs[0].control.web_token(desk="Cy")
    before = config.revision()
    pair.webs[0].control.withdraw_desk_link(link["id"])
    assert config.rollback(before, desk_links.PREFIX)
    assert pair.answers(link["token"]) == [401, 401]


def test_config_rollback_does_not_revoke_help_desk_access_links(pair: WebPair) -> None:
    config = pair.services[0].node.config
    config.set("colour", "red")
    before = config.revision()
    link = pair.webs[0].control.web_token(desk="Flo")
    config.set("colour", "blue")
    config.rollback(before)
    assert config.get("colour") == "red"
    assert pair.answers(link["token"]) == [200, 200]
    pair.webs[0].control.withdraw_desk_link(link["id"])


def test_expired_link_is_rejected_and_then_deleted(pair: WebPair) -> None:
    control = pair.webs[0].control
    link = control.web_token(desk="Dee", lifetime=0.01)
    eventually(lambda: pair.answers(link["token"]) == [401, 401])
    assert link["id"] not in repr(control.desk_links())
    control.web_token(desk="Eve")
    assert pair.services[0].node.config.entry(desk_links.PREFIX + link["id"]) is None


def test_revoked_login_links_are_rejected_on_every_host(pair: WebPair) -> None:
    tokens = [issue(path, "Fay") for path in pair.paths]
    assert "withdrawn on every host" in command(pair.paths[0], "revoke").stdout
    assert [pair.answers(token) for token in tokens] == [[401, 401], [401, 401]]
    assert pair.answers(issue(pair.paths[1], "Fay")) == [200, 200]


def test_login_link_changes_affect_only_the_local_node_without_a_quorum(
    pair: WebPair, monkeypatch: pytest.MonkeyPatch
) -> None:
    first = pair.paths[0]
    shared = issue(first, "Gus")
    pair.stop(1)
    eventually(lambda: pair.services[0].node.status()["leader"] is None)
    assert session_status(pair.webs[0], shared) == 200
    with monkeypatch.context() as patch:
        patch.setattr(desk_links, "LINK_CHANGE_SECONDS", 0.2)
        revoked = command(first, "revoke")
        issued = command(first, "token", "--desk", "Hal")
    assert revoked.exit_code == 12
    assert "other hosts may still accept" in revoked.stderr
    assert session_status(pair.webs[0], shared) == 401
    assert issued.exit_code == 5
    assert "#token=" not in issued.stdout
    assert "#token=" in command(first, "token").stdout, "the status page is needed most in an outage"

    pair.restart(1)
    assert pair.answers(shared) == [401, 200]
    assert command(first, "revoke").exit_code == 0
    assert pair.answers(shared) == [401, 401]


def test_link_is_unknown_only_if_a_quorum_confirms_it(pair: WebPair, monkeypatch: pytest.MonkeyPatch) -> None:
    control = pair.webs[0].control
    unknown = f"desk.{'0' * 12}.{'0' * 40}"
    withdrawn = control.web_token(desk="Ida")
    control.withdraw_desk_link(withdrawn["id"])
    valid = control.web_token(desk="Ida")["token"]
    assert session_status(pair.webs[1], valid) == 200, "a node that is behind catches up"
    assert pair.answers(unknown) == [401, 401]

    pair.stop(1)
    eventually(lambda: pair.services[0].node.status()["leader"] is None)
    monkeypatch.setattr(absence, "CONFIRM_SECONDS", 0.1)
    statuses = [session_status(pair.webs[0], token) for token in (valid, withdrawn["token"], unknown)]
    pair.restart(1)
    assert statuses == [200, 401, 503]


def test_desk_link_that_one_node_has_signed_is_refused(pair: WebPair) -> None:
    claim = f"desk-{b'Hal'.hex()}.{2**40}"
    signature = tokens._signature(tokens.secret(backend_of(pair.services[0].node)), claim)
    assert session_status(pair.webs[0], f"{claim}.{signature}") == 401


def test_restoring_a_backup_invalidates_login_links(pair: WebPair, tmp_path: Path) -> None:
    token = issue(pair.paths[0], "Jo")
    pair.webs[0].control.backup(tmp_path / "backup")
    raftcluster.restore(tmp_path / "new", tmp_path / "backup", node="mx9", listen=("127.0.0.1", free_ports(1)[0]))
    with Service(tmp_path / "new", policy=None, web="127.0.0.1:0", nameservers="none", ready_seconds=60):
        assert session_status(WebClient(tmp_path / "new"), token) == 401


def test_malformed_sign_in_links_are_not_listed(pair):
    config = pair.services[0].node.config
    control = pair.webs[0].control
    link = control.web_token(desk="Flo")
    stored = config.get(f"help-desk/links/{link['id']}")
    listed = control.desk_links()
    config.set("help-desk/links/far", stored | {"expires": 10**13})
    config.set("help-desk/links/hidden", stored | {"name": "\x1b[8m"})
    assert control.desk_links() == listed
