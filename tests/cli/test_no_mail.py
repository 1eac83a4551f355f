"""A cluster that was created without mail, from the command line. Its nodes are `serve` processes."""

import hashlib
import json
import os
import re
import ssl
from collections.abc import Iterator
from pathlib import Path

import pytest

import raftcluster.testing
from raftcluster.cli.status_screen import status_lines
from raftcluster.hosts.installation import paths
from tests.cli.no_mail_nodes import ABOUT_MAIL, NoMailNode, new_node, run_without_mail
from tests.support.children import Child
from tests.support.commands import run
from tests.support.helpers import eventually, free_ports
from tests.support.served import Served, ServedCluster, program, retried, started

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]

TRIPLET = "192.0.2.7 a@example.net b@example.org"
MAIL_COMMANDS = [
    f"greylist explain {TRIPLET}",
    "greylist settings",
    "greylist settings delay=4m --if-needed",
    "greylist stats",
    "greylist list",
    "greylist forget --client 192.0.2.7",
    "greylist export {folder}/export",
    "greylist exemptions show",
    "greylist lists show",
    "greylist lists add allow client 192.0.2.7",
    "greylist move-in csv {folder}/table",
    "greylist report",
    "greylist report --local",
    "files list",
    "files put names.txt {folder}/table",
    "files get names.txt",
    "quarantine list",
    "quarantine show 1",
    "logs",
    "logs --all-nodes",
    "web token --desk Ann",
]


def failed_start_log(node: Served, *options: str, code: int) -> str:
    """Start a node with options that it refuses, check its exit code, and return its standard error."""
    child = started(node.name, [*node.command(), *options], node.directory.with_suffix(".log"), pipes=True)
    try:
        assert child.process.wait(60) == code, child.tail()
    finally:
        child.kill()
    return node.log()


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NoMailNode]:
    node = new_node(tmp_path_factory.mktemp("jobs"), "app1")
    made = run(node.directory, "init", "--name", "jobs", "--no-mail", *node.options())
    assert "created cluster jobs without mail" in made.stdout
    (node.directory.parent / "table").write_text("anna ok\n")
    node.start()
    node.wait_until_it_leads()
    yield node
    node.kill()


def test_command_output_does_not_mention_mail_when_mail_is_disabled(node: NoMailNode) -> None:
    run_without_mail(node, "config", "set", "jobs/parallel", "4")
    assert "leader" in run_without_mail(node, "status")
    assert "RAFTCLUSTER OK" in run_without_mail(node, "health")
    assert "jobs/parallel" in run_without_mail(node, "audit")
    assert "node-started" in run_without_mail(node, "events")
    assert "intact" in run_without_mail(node, "verify")
    assert "stop the node" in run_without_mail(node, "destroy", "--dry-run")
    assert not ABOUT_MAIL.search(node.log().replace(str(node.directory), ""))


def test_status_reports_that_mail_is_disabled(node: NoMailNode, tmp_path: Path) -> None:
    status = json.loads(run(node.directory, "status", "--json").stdout)
    assert status["mail"] is False
    assert not {"policy", "postfix_line", "maillog", "quarantine", "files"} & status.keys()
    assert not ABOUT_MAIL.search("\n".join(status_lines(status, status, 1)))
    words = [*program(), "-C", str(node.directory), "status", "--watch", "--json"]
    watching = Child("watch", words, tmp_path / "log", pipes=True)
    try:
        assert json.loads(watching.line(60))["mail"] is False
    finally:
        watching.kill()


@pytest.mark.parametrize("line", MAIL_COMMANDS)
def test_mail_commands_fail_when_mail_is_disabled(node: NoMailNode, line: str) -> None:
    done = run(node.directory, *line.format(folder=node.directory.parent).split())
    assert done.returncode == 4, done.stderr
    assert re.fullmatch(r"error: cluster jobs was created without mail, so it has no .*\n", done.stderr)
    assert done.stdout == ""
    assert not (node.directory.parent / "export").exists()


@pytest.mark.parametrize("line", ["logs", "greylist report --local"])
def test_mail_commands_fail_on_a_stopped_node_with_mail_disabled(tmp_path: Path, line: str) -> None:
    node = new_node(tmp_path, "app1")
    node.init(mail=False)
    done = run(node.directory, *line.split(), "--json")
    assert done.returncode == 4
    assert json.loads(done.stdout)["error"]["code"] == "without-mail"


@pytest.mark.parametrize(
    ("option", "feature"),
    [
        ("--quarantine=127.0.0.1:{port}", "quarantine"),
        ("--files={folder}/tables", "shared tables"),
        ("--policy=unix:{folder}/policy", "policy server"),
    ],
)
def test_serve_rejects_mail_options(tmp_path: Path, option: str, feature: str) -> None:
    node = new_node(tmp_path, "app1")
    node.init(mail=False)
    errors = failed_start_log(node, option.format(port=free_ports(1)[0], folder=tmp_path), code=4)
    assert f"error: cluster test was created without mail, so it has no {feature} (" in errors


def test_file_sharing_is_off_by_default_when_mail_is_disabled(tmp_path: Path) -> None:
    node = new_node(tmp_path, "app1")
    node.init(mail=False)
    child = Child("app1", node.command(), tmp_path / "log", env={**os.environ, "RAFTCLUSTER_FILES": paths.FILES})
    try:
        assert "files" not in retried(node.client.status, "the status")
    finally:
        child.kill()


def test_serve_refuses_to_disable_mail_in_an_existing_mail_cluster(tmp_path: Path) -> None:
    node = new_node(tmp_path, "mx1")
    node.init()
    assert "which was created with mail" in failed_start_log(node, "--no-mail", "--policy=none", code=8)


def test_environment_variables_can_bootstrap_a_cluster_with_mail_disabled(tmp_path: Path) -> None:
    node = new_node(tmp_path, "app1")
    (tmp_path / "secret").write_text(bytes(range(32)).hex())
    variables = {
        "RAFTCLUSTER_NAME": "jobs",
        "RAFTCLUSTER_PEERS": f"app1=127.0.0.1:{node.place[1]}",
        "RAFTCLUSTER_SECRET_FILE": str(tmp_path / "secret"),
        "RAFTCLUSTER_NO_MAIL": "1",
    }
    child = Child("app1", [*node.command(), "--policy=none"], tmp_path / "log", env={**os.environ, **variables})
    try:
        assert retried(node.client.status, "the status")["mail"] is False
    finally:
        child.kill()


@pytest.mark.parametrize(("made", "other"), [([], ["--no-mail"]), (["--no-mail"], [])])
def test_rerunning_init_with_a_different_mail_option_is_refused(
    tmp_path: Path, made: list[str], other: list[str]
) -> None:
    node = new_node(tmp_path, "app1")
    init = ["init", "--name", "jobs", "--if-needed", "--json", *node.options()]
    assert json.loads(run(node.directory, *init, *made).stdout)["changed"] is True
    assert json.loads(run(node.directory, *init, *made).stdout)["changed"] is False
    refused = run(node.directory, *init, *other)
    assert refused.returncode == 8
    assert f"was created {'without' if made else 'with'} mail" in refused.stderr


def test_offline_join_to_a_cluster_without_mail_requires_the_no_mail_flag(tmp_path: Path) -> None:
    with ServedCluster(tmp_path, 1, NoMailNode, mail=False) as cluster:
        member = cluster.leader()
        new = new_node(tmp_path, "app2")
        request = ["certs", "request", str(tmp_path / "request"), *new.options()]
        export = ["certs", "export", "--request", str(tmp_path / "request"), str(tmp_path / "bundle")]
        run_without_mail(new, *request)
        assert "created without mail, so make the request with --no-mail" in run(member.directory, *export).stderr
        run_without_mail(new, *request, "--no-mail")
        exported = run_without_mail(member, *export)
        root = ssl.PEM_cert_to_DER_cert((tmp_path / "bundle" / "root.pem").read_text())
        fingerprint = hashlib.sha256(root).hexdigest()
        assert fingerprint in exported
        assert fingerprint in run_without_mail(new, "certs", "import", str(tmp_path / "bundle"))
        cluster.nodes.append(new)
        new.start()
        eventually(lambda: len(cluster.voters()) == 2, what="the new host votes")
        assert new.client.status()["mail"] is False


def test_mail_cluster_rejects_a_host_with_mail_disabled(tmp_path: Path) -> None:
    with raftcluster.testing.Cluster(1) as cluster:
        new = new_node(tmp_path, "mx2")
        run_without_mail(new, "certs", "request", str(tmp_path / "request"), "--no-mail", *new.options())
        with pytest.raises(raftcluster.Rejected, match="created with mail, so make the request without --no-mail"):
            cluster[0].certs.export((tmp_path / "request").read_bytes())


def test_restored_cluster_keeps_mail_disabled(node: NoMailNode) -> None:
    run_without_mail(node, "config", "set", "jobs/kept", "7")
    file = node.directory.parent / "backup"
    run_without_mail(node, "backup", str(file))
    run_without_mail(node, "backup", "verify", str(file))
    restored = new_node(node.directory.parent, "app9")
    run_without_mail(restored, "restore", str(file), *restored.options())
    restored.start()
    try:
        restored.wait_until_it_leads()
        assert restored.client.status()["mail"] is False
        assert restored.client.config.get("jobs/kept") == 7
    finally:
        restored.kill()


def test_cluster_without_mail_can_be_recovered_and_destroyed(tmp_path: Path) -> None:
    with ServedCluster(tmp_path, 3, NoMailNode, mail=False) as cluster:
        first = cluster.leader()
        second = cluster.grow()
        third = cluster.grow()
        eventually(cluster.settled, what="the cluster is settled")
        run_without_mail(first, "config", "set", "jobs/kept", "7")
        cluster.forget(third)
        second.kill()
        eventually(lambda: "no quorum" in run(first.directory, "health").stdout, what="the alarm no-quorum")
        assert "the cluster accepts no changes" in run_without_mail(first, "health", code=2)
        assert "no-quorum" in run_without_mail(first, "status").replace(" ", "-")
        assert "no quorum" in run_without_mail(first, "events")

        assert first.stop() == 0
        assert "intact" in run_without_mail(first, "verify", "--offline")
        run_without_mail(first, "recover", "--preview")
        run_without_mail(first, "recover", "--confirm", "test")
        first.start()
        token = retried(lambda: str(first.client.members.invite(second.name)), "an invitation")
        run_without_mail(second, "rejoin", "--invited", f"127.0.0.1:{first.place[1]}", given=token)
        second.start()
        eventually(lambda: len(cluster.voters()) == 2 and cluster.settled(), what="the second node votes again")
        assert [each.client.status()["mail"] for each in (first, second)] == [False, False]
        assert second.client.config.get("jobs/kept") == 7

        run_without_mail(first, "destroy", "--every-node", "--confirm", "test")
        assert not first.directory.exists()
        eventually(lambda: not second.directory.exists(), what="the second node is removed")
