"""A cluster's full lifecycle, with the commands of docs/cluster/members.md and real `serve` processes."""

import shutil
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.cli.command_host import SECONDS, Host
from tests.long.rollover.load import Load
from tests.support.helpers import eventually, free_ports

pytestmark = pytest.mark.usefixtures("real_nodes")

PER_SECOND = 100.0


@pytest.mark.timeout(600)
@pytest.mark.slow
def test_cluster_can_be_managed_from_init_to_destroy(tmp_path: Path) -> None:
    names = ("mx1", "mx2", "mx3", "mx4", "mx5", "mx6")
    ports = free_ports(2 * len(names))
    hosts = [Host(name, tmp_path, *ports[2 * n : 2 * n + 2]) for n, name in enumerate(names)]
    mx1, mx2, mx3, mx4, mx5, mx6 = hosts
    with ExitStack() as stack:
        for host in hosts:
            stack.callback(host.end)

        mx1.output("init", "--name", "mail", "--node", "mx1", "--listen", mx1.address)
        mx1.serve()
        for number, host in ((2, mx2), (3, mx3)):
            host.join(mx1, mx1.output("invite", host.name))
            mx1.wait_for_voters(number)
        mx1.output("config", "set", "kept", "through it all")
        first = mx1.json_output("certs")["generation"]
        assert "in force" in mx2.output("certs", "rotate")
        mx1.wait_for_voters(3)
        assert mx1.json_output("certs")["generation"] == first + 1

        with Load([mx1, mx2, mx3], PER_SECOND, tmp_path) as load:
            mx4.join(mx1, mx1.output("invite", "mx4"))
            mx1.wait_for_voters(4)
            load.end()
        print(
            f"(meanwhile {len(load.answers)} checks, {len(load.errors)} errors, "
            f"{len(load.degraded())} without the cluster)"
        )
        assert load.answers, "the mail has noticed nothing"
        assert load.errors == [], "the mail has noticed nothing"
        assert load.degraded() == [], "the mail has noticed nothing"

        mx1.output("transfer", "mx3")
        eventually(lambda: mx1.leader() == "mx3", SECONDS, "mx3 leads")
        mx1.output("members", "remove", "mx3")
        mx1.wait_for_voters(3)
        assert mx3.wait_for_exit() == 13, "it has handed over, was told, and stops"
        assert mx1.leader() in ("mx1", "mx2", "mx4"), "it has handed over, was told, and stops"

        eventually(lambda: mx1.json_output("certs").get("generation") == first + 3, SECONDS, "a generation without mx3")
        mx4.kill()
        eventually(lambda: mx1.leader() in ("mx1", "mx2"), SECONDS, "one of the others leads")
        token = mx1.output("members", "replace", "mx4", "mx5")
        mx1.wait_for_voters(2)
        mx5.join(mx1, token)
        mx1.wait_for_voters(3)
        assert sorted(row["name"] for row in mx2.json_output("members")) == ["mx1", "mx2", "mx5"]
        mx4.launch()
        assert mx4.wait_for_exit() == 13, "it was removed while it was dead, is shown that, and says so"
        assert "was removed from" in mx4.directory.with_suffix(".log").read_text()
        mx4.launch()
        assert mx4.wait_for_exit() == 13, "and does not start again"

        request, bundle, backup = (str(tmp_path / name) for name in ("mx6.request", "mx6.bundle", "mail.backup"))
        mx6.output("certs", "request", request, "--node", "mx6", "--listen", mx6.address)
        mx1.output("certs", "export", "--request", request, bundle)
        mx6.output("certs", "import", bundle)
        mx6.serve()
        mx1.wait_for_voters(4)

        mx6.output("backup", "write", backup)
        assert "mail" in mx6.output("backup", "verify", backup)

        for host in (mx2, mx5, mx6):
            host.kill()
        assert mx1.stop() == 0
        assert "mx2" in mx1.output("recover", "--preview")
        mx1.output("recover", "--confirm", "mail", "--reason", "three hosts have burnt down")
        mx1.serve()
        assert mx1.output("config", "get", "kept").strip() == "through it all"
        mx2.launch()
        eventually(
            lambda: "recovered" in mx2.json_output("status").get("alarms", ()), SECONDS, "who comes back is told"
        )
        mx2.kill()
        shutil.rmtree(mx2.directory)
        mx2.join(mx1, mx1.output("invite", "mx2"))
        mx1.wait_for_voters(2)
        shutil.rmtree(mx4.directory)
        mx4.join(mx1, mx1.output("invite", "mx4"))
        mx1.wait_for_voters(3)

        mx4.kill()
        assert [row["reached"] for row in mx1.json_output("destroy", "--dry-run")] == [True, True, False]
        destroyed = mx2.run("destroy", "--confirm", "mail", "--every-node", "--reason", "the end of the story")
        assert destroyed.returncode == 12
        assert "may still have its data and keys: mx4" in destroyed.stderr
        assert [mx1.wait_for_exit(), mx2.wait_for_exit()] == [0, 0]
        assert not mx1.directory.exists()
        assert not mx2.directory.exists()
        assert mx4.directory.exists()
        assert "cluster-destroyed" in mx1.events()
        assert "cluster-destroyed" in mx2.events()

        mx1.output("init", "--name", "next", "--node", "mx1", "--listen", mx1.address)
        mx1.serve()
        mx4.launch()
        assert mx4.wait_for_exit() == 0
        assert not mx4.directory.exists(), "it was down, and tore itself down when it was shown the tombstone"
        assert mx4.events()[-1] == "teardown-finished"
        mx4.join(mx1, mx1.output("invite", "mx4"))
        mx1.wait_for_voters(2)
        assert mx4.run("config", "get", "kept").returncode == 1, "nothing of the old cluster is in the next one"
