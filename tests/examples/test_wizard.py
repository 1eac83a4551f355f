"""Products of examples/wizard go from standalone to a cluster and back, while mail, settings and triplets arrive."""

import runpy
import sys

import pytest

from raftcluster.testing import Cluster
from tests.examples.wizard_site import SCRIPT, Site
from tests.lifecycle.crash_points import LEAVING, MERGED, MOVE, STEPS

pytestmark = pytest.mark.slow

JOINING = [
    MERGED,
    *(f"{MOVE}:{count}" for count in range(1, 16, 2)),
    *(f"file.rename.before:{count}" for count in (1, 2, 4, 6, 8, 10, 12, 13, 14)),
    *(f"file.rename.after:{count}" for count in (1, 3, 5, 7, 9, 11, 12, 13, 14)),
]
"""Three for each failpoint of leaving. tests/lifecycle/test_keeping_data.py tries every count, without traffic."""


def test_two_hosts_form_and_dismantle_a_cluster_under_mail(tmp_path):
    with Site(tmp_path, 2) as site:
        mx1, mx2 = site.hosts
        site.join(mx2, mx1)
        site.dismantle(mx1)
        assert set(site.release_all().values()) == {1}


@pytest.mark.filterwarnings("ignore:'typing.ByteString':DeprecationWarning")  # aiosmtpd imports it.
def test_lone_host_may_be_upgraded_although_it_answers_as_3_0_does(monkeypatch):
    monkeypatch.setattr("raftcluster.node.status.may_stop", lambda status, gives_up_vote: False)
    monkeypatch.syspath_prepend(SCRIPT.parent)
    monkeypatch.delitem(sys.modules, "gateway", raising=False)
    wizard = runpy.run_path(str(SCRIPT.with_name("wizard.py")))
    del sys.modules["gateway"]  # Other tests have modules of this name.
    with Cluster(2, standalone=True, mail=False) as cluster:
        first, second = cluster.client(0), cluster.client(1)
        assert wizard["may_stop"](first)
        second.cluster.join(first.cluster.invite("mx1", ["127.0.0.1"]))
        assert not wizard["may_stop"](first)


@pytest.mark.nightly
def test_three_hosts_form_a_cluster_leave_it_and_form_another(tmp_path):
    with Site(tmp_path) as site:
        mx1, mx2, mx3 = site.hosts
        site.join(mx2, mx1)
        site.join(mx3, mx1)
        site.remove(mx3, mx1)
        assert site.take(mx3, lambda client: client.cluster.state()) == "standalone"
        site.dismantle(mx1)
        site.join(mx2, mx3)
        assert set(site.release_all().values()) == {1}
        assert site.deferrals == 0


@pytest.mark.nightly
@pytest.mark.parametrize(("number", "failpoint"), list(enumerate([*STEPS, *LEAVING])))
def test_kill_in_every_step_loses_and_duplicates_nothing(tmp_path, number, failpoint):
    first, second, third = JOINING[number :: len(JOINING) // 3]
    with Site(tmp_path) as site:
        mx1, mx2, mx3 = site.hosts
        site.join(mx2, mx1, kill=first)
        site.join(mx3, mx1, kill=second)
        site.remove(mx3, mx1, kill=failpoint if failpoint in LEAVING else "")
        site.dismantle(mx1, victim=site.hosts[number % 2], kill=failpoint)
        site.join(mx2, mx3, kill=third)
        assert set(site.release_all().values()) == {1}
