"""Hosts form a cluster when each runs the same command, with real nftables."""

import subprocess
from pathlib import Path

import pytest

from tests.e2e.hosts import LINK
from tests.e2e.mail_hosts.forming_hosts import LISTED, forming_hosts
from tests.e2e.node import PORT
from tests.support.helpers import eventually

UNLISTED = 4


@pytest.mark.nightly
def test_three_hosts_form_one_cluster_behind_their_firewalls(tmp_path: Path) -> None:
    with forming_hosts(tmp_path, 4) as site:
        hosts = site.hosts
        site.start(3)
        site.wait_for("waiting for mx1: cannot reach 10.77.0.1:9777")
        assert hosts.listens(3, PORT, origin=1)
        assert not hosts.reaches(UNLISTED, 3, PORT)
        assert site.children.pop(3).stop() == 0
        assert hosts.run(3, "nft", "list", "tables").stdout == ""

        for number in LISTED:  # The listed address becomes the second one, from which no connection leaves by itself.
            listed = f"{hosts.address(number)}/24"
            for change in (("delete", listed), ("add", f"{hosts.address(100 + number)}/24"), ("add", listed)):
                hosts.run(number, "ip", "address", *change, "dev", LINK).check_returncode()
        for number in (2, 3, 1):
            site.start(number)
        site.wait_for("mx1 founds cluster mail")
        site.kill(2)
        site.start(2)
        site.formed()
        eventually(lambda: all(hosts.run(each, "nft", "list", "tables").stdout.count("\n") == 1 for each in LISTED))
        assert not hosts.reaches(UNLISTED, 2, PORT)
        refused = hosts.run(UNLISTED, *site.command(UNLISTED))
        assert refused.returncode == 4
        assert "is not on the list of peers mx1=10.77.0.1," in refused.stderr

        # The data of mx3 moves to a volume, and then the host starts without that.
        directory = tmp_path / "mx3"
        volume = tmp_path / "volume"
        site.kill(3)
        directory.rename(volume)
        directory.mkdir()
        site.start(3, volume)
        eventually(lambda: f'"volume": "{directory}"' in (tmp_path / "mx3.member").read_text(), 60)
        site.kill(3)
        site.start(3)
        site.wait_for(f"its data was on a volume at {directory}, which is not mounted")
        log = tmp_path / "mx3.log"
        starts = log.read_text().count(" runs in ")
        in_its_namespace = ["nsenter", "--mount", "--target", str(site.children[3].counters.pid)]
        subprocess.run([*in_its_namespace, "mount", "--bind", volume, directory], check=True, timeout=60)
        eventually(lambda: log.read_text().count(" runs in ") > starts, 60, "the former member runs again")
        assert "will be replaced" not in log.read_text()
