"""`raftcluster files` on real nodes."""

import json
import shutil
import threading
import zlib
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from subprocess import CompletedProcess
from typing import Any

import pytest

from raftcluster import NodeHealth, Rejected, Unavailable
from raftcluster.config import reconciler
from raftcluster.mail.files import extension as files_extension
from raftcluster.mail.files import limits as files_limits
from raftcluster.mail.files import writer
from raftcluster.testing import Cluster
from tests.support.builders import make_control_server
from tests.support.commands import run
from tests.support.helpers import eventually
from tests.support.parts import backend_of

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("real_nodes", "tools")]

ANN, BEN, EVE = (f"{name}@example.org OK\n" for name in ("ann", "ben", "eve"))


class SharingNodes:
    """Nodes with a folder each. The commands go to the first."""

    def __init__(self, cluster: Cluster, folder: Path, stack: ExitStack) -> None:
        self.cluster, self.folder = cluster, folder
        for number in range(len(cluster)):
            cluster.stop(number)
            cluster.start(number, files=folder / f"mx{number}")
        server = make_control_server(cluster[0], cluster.path(0) / "control.sock")
        server.start()
        stack.callback(server.close)

    def run(self, *words: str, given: str = "") -> CompletedProcess[str]:
        return run(self.cluster.path(0), *words, given=given)

    def out(self, *words: str, given: str = "") -> str:
        done = self.run(*words, given=given)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def put(self, text: str, *more: str) -> Any:
        return json.loads(self.run("files", "put", "r.table", "-", "--json", *more, given=text).stdout)

    def indexes(self) -> list[str]:
        return [each.read_text() for each in sorted(self.folder.glob("mx?/r.table.db"))]


def results(change: Any) -> list[str]:
    return [each["result"] for each in change["hosts"]]


@pytest.fixture
def site(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[SharingNodes]:
    with Cluster(getattr(request, "param", 1)) as cluster, ExitStack() as stack:
        yield SharingNodes(cluster, tmp_path, stack)


@pytest.mark.nightly
@pytest.mark.parametrize("site", [3], indirect=True)
def test_put_writes_the_file_on_every_host(site: SharingNodes) -> None:
    first = site.put(ANN)
    assert (results(first), site.indexes()) == (["written"] * 3, [ANN] * 3)
    assert site.put(ANN.replace("\n", "\r\n")) == {**first, "changed": False}

    assert results(site.put(EVE, "--node", "mx1")) == ["written"]
    assert results(site.put(BEN)) == ["written", "own version", "written"]
    assert site.indexes() == [BEN, EVE, BEN]
    assert site.out("files", "get", "r.table", "--node", "mx1") == EVE
    assert "the members are mx0, mx1, mx2" in site.put(EVE, "--node", "mx7")["error"]["remedy"]
    site.out("files", "remove", "r.table", "--node", "mx1")
    assert site.indexes() == [BEN] * 3

    obstacle = site.folder / "mx2" / ".new"
    obstacle.touch()
    failed = site.run("files", "put", "r.table", "-", given=ANN + BEN)
    assert failed.returncode == 1
    assert "r.table was not written on mx2" in failed.stderr
    assert site.indexes() == [ANN + BEN, ANN + BEN, BEN]
    assert "r.table cannot be written" in site.out("files", "list")
    assert "r.table cannot be written" in backend_of(site.cluster[2].config).alarms()["config"]
    eventually(lambda: "r.table cannot be written" in site.out("config", "applied"))
    obstacle.unlink()

    site.cluster.kill(2)
    assert results(site.put(ANN + EVE)) == ["written", "written", "down"]
    site.cluster.start(2)
    eventually(lambda: site.indexes() == [ANN + EVE] * 3)
    site.cluster.stop(2)
    site.cluster.start(2, files=None)
    assert results(site.put(ANN + BEN)) == ["written", "written", "no folder"]
    nowhere = site.run("files", "put", "r.table", "-", "--node", "mx2", given=EVE + BEN)
    assert (nowhere.returncode, "r.table was not written on any host" in nowhere.stderr) == (1, True)


def test_restarted_node_waits_for_a_quorum_before_writing_files(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(reconciler, "CONFIG_CATCH_UP_SECONDS", 0)
    with Cluster(2) as cluster:
        cluster[0].files.put("r.txt", ANN)
        cluster.stop(0)
        cluster.stop(1)
        node, called = cluster.start(0, files=tmp_path / "mx0"), threading.Event()
        node.config.apply("files/", lambda values, revision: called.set())  # It is called after the writer's turn.
        assert called.wait(60)
        with pytest.raises(Unavailable):
            node.config.set("a", 1, deadline=0.1)
        assert not (tmp_path / "mx0").exists()
        cluster.start(1)
        eventually((tmp_path / "mx0" / "r.txt").exists)


def test_put_rejects_empty_malformed_or_drastically_shrunk_tables(
    site: SharingNodes, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refusal(text: str, name: str = "r.table") -> str:
        done = site.run("files", "put", name, "-", given=text)
        assert done.returncode == 4
        return done.stderr

    assert "r.table is empty" in refusal("# staff\n\n")
    revision = site.put(ANN + BEN)["revision"]
    assert "r.table, line 3: expected format" in refusal(ANN + BEN + "eve@example.org\n")
    assert "would shrink from 2 to 1 lines" in refusal(ANN)
    assert "one of the endings" in refusal(ANN, "r.table.db")
    monkeypatch.setattr(files_limits, "FILES", 1)
    assert "there is room for 1 files" in refusal(ANN, "s.table")
    assert (site.cluster[0].config.revision(), site.indexes()) == (revision, [ANN + BEN])
    assert results(site.put("", "--force")) == ["written"]
    assert site.indexes() == [""]


def test_adding_a_suspicious_line_requires_force(site: SharingNodes) -> None:
    wildcard = "*@example.org OK\n"
    assert "r.table, line 2: the key '*@example.org' has a wildcard" in site.put(ANN + wildcard)["error"]["message"]
    with pytest.raises(Rejected, match="line 2"):
        site.cluster[0].files.put("r.table", ANN + wildcard)
    assert results(site.put(ANN + wildcard, "--force")) == ["written"]
    later = site.run("files", "put", "r.table", "-", given=ANN + BEN + wildcard)
    assert "warning: r.table, line 3" in later.stderr
    assert site.indexes() == [ANN + BEN + wildcard]

    raw = zlib.compress("/caf\ufeffé/ REJECT\n".encode())
    with pytest.raises(Rejected, match="line 1"):
        site.cluster[0].files.put("h.regexp", raw)
    site.cluster[0].files.put("h.regexp", raw, force=True)
    assert site.out("files", "get", "h.regexp") == "/café/ REJECT\n"


def test_duplicate_table_key_is_commented_out(site: SharingNodes) -> None:
    export = ANN + ANN.title()
    assert f"@@\n+{ANN}" in site.out("files", "diff", "r.table", "-", given=export)
    assert results(site.put(export)) == ["written"]
    assert site.indexes() == [f"{ANN}# duplicate: {ANN.title()}"]
    assert site.out("files", "diff", "r.table", "-", given=export) == ""
    assert not site.put(export)["changed"]


def test_file_can_be_removed_before_it_is_written_to_disk(site: SharingNodes) -> None:
    node = site.cluster[0]
    is_busy = threading.Event()
    may_go_on = threading.Event()

    def hold_up(values: Any, revision: int) -> None:
        is_busy.set()
        may_go_on.wait(60)

    node.config.apply("other/", hold_up)  # It runs on the thread that also writes the files.
    assert is_busy.wait(60)
    node.files.put("r.table", ANN)
    removal = node.files.remove("r.table")
    may_go_on.set()
    assert [each.result for each in node.files.results("r.table", removal, deadline=30)] == ["absent"]


def test_file_can_be_diffed_rolled_back_and_removed(site: SharingNodes, tmp_path: Path) -> None:
    first = str(site.put(ANN, "--reason", "new staff")["revision"])
    assert site.out("files", "diff", "r.table").endswith(f"@@\n+{ANN}")
    site.put(ANN + BEN)
    assert site.out("files", "diff", "r.table").endswith(f" {ANN}+{BEN}")
    (tmp_path / "draft").write_text(BEN, "utf-16")
    assert site.out("files", "diff", "r.table", str(tmp_path / "draft")).endswith(f"-{ANN} {BEN}")
    assert site.out("files", "get", "r.table", "--at", first) == ANN
    for words in (("log", "files/"), ("history", "files/r.table"), ("get", "files/r.table")):
        assert "bytes: see `files get`" in site.out("config", *words)
    site.out("config", "rollback", first, "--prefix", "files/")
    eventually(lambda: site.indexes() == [ANN])
    assert site.out("files", "diff", "r.table", "--since", first) == ""

    assert "left over" in site.out("files", "remove", "r.table")
    listed = json.loads(site.out("files", "list", "--json"))
    assert (listed["files"], listed["hosts"][0]["files"]["left_over"]) == ([], ["r.table"])
    assert site.indexes() == [ANN]
    site.out("config", "set", "files/r.table.db", "text")
    assert "absent" in site.out("files", "remove", "r.table.db")
    assert "there is no file r.table" in site.run("files", "get", "r.table").stderr


@pytest.mark.parametrize("site", [2], indirect=True)
def test_rollback_also_reverts_host_specific_files(site: SharingNodes) -> None:
    def rows(*words: str) -> list[tuple[object, ...]]:
        found = json.loads(site.out("files", "log", *words, "--json"))
        return [(each["name"], each["node"], each["compressed"] is not None) for each in found]

    site.out("files", "put", "other.txt", "-", given=ANN)
    first = str(site.put(ANN)["revision"])
    site.put(BEN)
    site.put(EVE, "--node", "mx1")
    site.out("files", "put", "other.txt", "-", given=BEN)
    site.out("config", "set", "mail/limit", "5", "--node", "mx1")
    assert rows("--limit", "2") == [("other.txt", None, True), ("r.table", "mx1", True)]
    count = len(rows())
    assert "there are older changes" in site.run("files", "log", "--limit", str(count - 1)).stderr
    assert not site.run("files", "log", "--limit", str(count)).stderr

    changes = json.loads(site.out("files", "rollback", first, "r.table", "--json"))
    assert sorted(map(results, changes)) == [["written"], ["written", "written"]]
    assert (site.indexes(), site.out("files", "get", "other.txt")) == ([ANN, ANN], BEN)
    assert set(rows("r.table")[:2]) == {("r.table", None, True), ("r.table", "mx1", False)}
    assert "other.txt rolled back" in site.out("files", "rollback", first)
    assert site.out("files", "rollback", first) == "nothing has changed since\n"
    assert site.out("config", "get", "mail/limit", "--node", "mx1") == "5\n"

    assert "there is no file s.table" in site.run("files", "rollback", first, "s.table").stderr
    assert " files rollback`" in site.run("config", "rollback", first, "--prefix", "r.table").stderr
    assert "there is no file r.table of mx1" in site.run("files", "remove", "r.table", "--node", "mx1").stderr


def test_put_warns_if_postfix_would_not_reload_a_changed_pattern_file(site: SharingNodes, tools: Path) -> None:
    patterns, changed = f"cidr:{site.folder}/mx0/c.cidr", f"hash:{site.folder}/mx0/changed"
    (tools / "postconf-x").write_text(f"mine = {patterns}\npostscreen_access_list = {patterns}\n")
    assert "postscreen_access_list lacks the table" in site.out("files", "put", "c.cidr", "-", given=ANN)
    assert "c.cidr applies only after a reload" in site.out("files", "list")
    main_cf = f"default_database_type = hash\nmine = {patterns}\npostscreen_access_list = {patterns}, {changed}\n"
    (tools / "postconf-x").write_text(main_cf)
    assert "lacks" not in site.out("files", "put", "c.cidr", "-", given=BEN)


def test_mistyped_table_name_in_main_cf_raises_a_warning_and_an_alarm(site: SharingNodes, tools: Path) -> None:
    (tools / "postconf-x").write_text(f"relay_recipient_maps = hash:{site.folder}/mx0/rr.table\n")
    assert "There is a file r.table" in site.put(ANN)["hosts"][0]["problem"]
    assert "rr.table, which does not exist" in site.out("files", "list")
    eventually(lambda: "rr.table" in site.cluster[0].status()["alarms"].get("files-unusable", ""))
    (tools / "postconf-x").write_text("")
    site.put(ANN + BEN)
    eventually(lambda: "files-unusable" not in site.cluster[0].status()["alarms"])


def test_passwords_are_stored_only_with_force(site: SharingNodes, tools: Path) -> None:
    main_cf = f"default_database_type = hash\nsmtp_sasl_password_maps = hash:{site.folder}/mx0/r.table\n"
    (tools / "postconf-x").write_text(main_cf)
    login = "[relay.example]:587 ann:secret\n"
    assert "smtp_sasl_password_maps takes secrets" in site.put(login)["error"]["message"]
    assert "seems to hold passwords" in site.run("files", "put", "sasl_passwd.table", "-", given=login).stderr
    assert site.cluster[0].files.log() == []
    assert "change the secrets" in site.put(login, "--force")["hosts"][0]["problem"]


def test_edit_leaves_no_draft_when_the_editor_is_missing(site: SharingNodes, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("tempfile.tempdir", str(site.folder))
    monkeypatch.setenv("VISUAL", "no-such-editor")
    site.put(ANN)
    assert "$EDITOR" in site.run("files", "edit", "r.table").stderr
    assert not list(site.folder.glob("*-r.table"))


def test_edit_is_saved_as_a_draft_when_the_file_changed_concurrently(
    site: SharingNodes, monkeypatch: pytest.MonkeyPatch
) -> None:
    def editor(filename: str) -> None:
        Path(filename).write_text(Path(filename).read_text() + BEN)
        if meanwhile:
            site.cluster[0].files.put("r.table", meanwhile)

    monkeypatch.setattr("click.edit", editor)
    monkeypatch.setattr("tempfile.tempdir", str(site.folder))
    site.put(ANN)
    meanwhile = ""
    site.out("files", "edit", "r.table")
    assert site.indexes() == [ANN + BEN]
    meanwhile = ANN + EVE
    refused = site.run("files", "edit", "r.table")
    (draft,) = site.folder.glob("*-r.table")
    assert (refused.returncode, draft.read_text()) == (4, ANN + BEN + BEN)
    assert f"your text is in {draft}" in refused.stderr
    assert "was changed in the meantime" in refused.stderr
    assert site.out("files", "get", "r.table") == ANN + EVE


def test_put_fails_if_a_host_times_out(site: SharingNodes, monkeypatch: pytest.MonkeyPatch) -> None:
    go_on = threading.Event()
    monkeypatch.setattr(writer, "read_configuration", lambda: go_on.wait(60) and None)
    done = site.run("files", "put", "r.table", "-", "--wait", "0.2", given=ANN)
    go_on.set()
    assert (done.returncode, done.stdout.split("\n")[2].split()[:2]) == (1, ["mx0", "late"])


def test_host_is_unhealthy_when_folder_access_hangs(site: SharingNodes, monkeypatch: pytest.MonkeyPatch) -> None:
    def health() -> NodeHealth:
        return NodeHealth.from_status(site.cluster[0].status())

    thawed = threading.Event()
    monkeypatch.setattr("raftcluster.internal.concurrency.jobs.HANG_SECONDS", 0.2)
    monkeypatch.setattr(writer, "sync_directory", lambda folder: thawed.wait(60))
    try:
        site.cluster[0].files.put("r.txt", ANN)
        eventually(lambda: f"a write to {site.folder / 'mx0'} has not finished" in health().summary)
        assert health().level == "warning"
        assert backend_of(site.cluster[0].config).alarms() == {}
    finally:
        thawed.set()
    eventually(lambda: "files-late" not in site.cluster[0].status()["alarms"])


def test_deleted_folder_is_recreated_automatically(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(files_extension, "FILES_COMPARE_SECONDS", 0.1)
    with Cluster(1, files=tmp_path / "mx0") as cluster:
        files = cluster[0].files
        assert [each.result for each in files.results("r.txt", files.put("r.txt", ANN).revision)] == ["written"]
        shutil.move(tmp_path / "mx0", tmp_path / "gone")
        eventually((tmp_path / "mx0" / "r.txt").exists)


def test_file_commands_ignore_unrelated_config_keys(site: SharingNodes) -> None:
    first = str(site.put(ANN)["revision"])
    site.out("config", "set", "files/max_size", "10")
    assert "max_size" not in site.out("files", "list")
    assert "r.table" in site.out("files", "log", "--limit", "1")
    assert site.out("files", "rollback", first) == "nothing has changed since\n"
    assert site.out("config", "get", "files/max_size") == "10\n"


def test_only_a_table_needs_a_temporary_folder(site: SharingNodes, tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path / "missing"))
    refused = site.run("files", "put", "r.table", "-", given=ANN)
    assert refused.returncode != 0
    assert "give the node a writable /tmp with free space, or set its TMPDIR" in refused.stderr
    site.out("files", "put", "note.txt", "-", given="hello\n")

    (tmp_path / "missing").mkdir()
    assert results(site.put(ANN)) == ["written"]
