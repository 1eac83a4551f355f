"""`greylist lists import` against real nodes."""

import subprocess
from pathlib import Path

import pytest
from click.testing import CliRunner

from raftcluster.cli.main import main
from tests.support.builders import make_control_server
from tests.support.clusters import SECONDS, Cluster
from tests.support.helpers import eventually
from tests.support.served import program

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]


def test_list_file_changes_reach_other_nodes(tmp_path: Path) -> None:
    def run(*arguments: str, exit_code: int = 0) -> str:
        result = CliRunner().invoke(main, [*lists, *arguments])
        assert result.exit_code == exit_code, result.output
        return result.stdout

    def passes(name: str) -> bool:
        mail = {"client": "192.0.2.7", "sender": "", "recipient": "b@example.org"}
        return cluster.nodes[1].greylist.check(**mail, client_name=name).reason == "allowed"  # type: ignore[arg-type]

    lists = ["-C", str(tmp_path), "greylist", "lists"]
    file = tmp_path / "partners"
    file.write_text("spam.example REJECT\n/^mx\\d+\\./\n" + "".join(f"host{n}.example\n" for n in range(12_000)))
    with Cluster(tmp_path, 2) as cluster:
        server = make_control_server(cluster.nodes[0], tmp_path / "control.sock")
        server.start()
        try:
            report = run("import", str(file), exit_code=12)
            assert "12001 added" in report
            assert "line 1: spam.example REJECT" in report
            eventually(lambda: passes("mx7.example"), SECONDS, "the import")
            command = [*program(), *lists, "import", "--watch", str(file)]
            with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as watcher:
                try:
                    assert watcher.stdout is not None
                    assert "0 added" in watcher.stdout.readline()
                    file.write_text("new.example\n")
                    eventually(lambda: passes("new.example"), SECONDS, "the edit")
                finally:
                    watcher.kill()
            eventually(cluster.settled, SECONDS, "both have the edit")
            assert not passes("mx7.example")
            assert "partners" in run("files")
            assert "new.example" in run("show")
            cluster.nodes[0].verify().check()
            cluster.stop(1)
            cluster.start(1)
            eventually(lambda: cluster.settled() and passes("new.example"), SECONDS, "the restart")
            file.write_text("other.example\n")
            assert "removed: allow client-name new.example" in run("import", "--sync", "--dry-run", str(file))
            run("drop", "partners")
            assert run("files") == "no files\n"
        finally:
            server.close()
