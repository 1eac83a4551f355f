"""`greylist report` on a real cluster."""

import json
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result

import raftcluster
from raftcluster.cli.main import main
from tests.support.builders import make_control_server
from tests.support.clusters import SECONDS, Cluster
from tests.support.helpers import eventually

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]

MAIL: dict[str, Any] = {"client": "192.0.2.7", "sender": "a@example.net", "recipient": "b@example.org"}


def test_report_merges_the_mail_logs_of_all_hosts(tmp_path: Path) -> None:
    def run(*words: str) -> Result:
        return CliRunner().invoke(main, ["-C", str(cluster.path(0)), "greylist", "report", *words])

    with Cluster(tmp_path, 2) as cluster:
        first, second = cluster.nodes.values()
        first.greylist.configure({"delay": 1}, deadline=SECONDS)
        first.greylist.check(**MAIL, deadline=SECONDS)
        first.greylist.check(client="203.0.113.9", sender="", recipient="b@example.org", deadline=SECONDS)
        eventually(lambda: second.greylist.check(**MAIL, deadline=SECONDS).action == "pass", SECONDS)
        assert first.maillog.flush()
        assert second.maillog.flush()
        control = make_control_server(first, cluster.path(0) / "control.sock")
        control.start()
        try:
            total = json.loads(run("--json", "--html", str(tmp_path / "page")).stdout)["total"]
            assert (total["mails"], total["delayed"], total["waiting"]) == (2, 1, 1)
            assert raftcluster.greylist_report(second.logs)["total"] == total
            for shown in (run().stdout, run("--html").stdout, (tmp_path / "page").read_text()):
                assert "Cost: 1 (50.0 %) delayed" in shown
                assert "a@example.net" in shown
            page = tmp_path / "page"
            assert page.stat().st_mode & 0o777 == 0o600
            page.write_text("an earlier, longer report " * 100_000)
            page.chmod(0o644)
            assert run("--html", str(page)).exit_code == 0
            assert page.stat().st_mode & 0o777 == 0o600
            assert "earlier, longer" not in page.read_text()
            assert "cannot write" in run("--html", str(tmp_path / "no" / "page")).stderr
            assert "--since must be before" in run("--since", "1h", "--until", "2h").stderr
            cluster.stop(1)
            partial = run()
            assert partial.exit_code == 5
            assert "log of mx1 is missing" in partial.stderr
            assert "Mails: 2" in partial.stdout
        finally:
            control.close()
    assert "Mails: 2" in run("--local").stdout
