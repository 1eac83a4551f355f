"""Products of examples/wizard go from standalone to a cluster and back, while mail, settings and triplets arrive."""

import json
import re
import smtplib

import psutil
import pytest

from tests.examples.wizard_site import SCRIPT, Site, ask
from tests.lifecycle.crash_points import LEAVING, MERGED, MOVE, STEPS
from tests.support.helpers import eventually, free_ports
from tests.support.smtp_server import SmtpServer
from tests.support.terminals import SECONDS, Terminals

pytestmark = pytest.mark.slow

JOINING = [
    MERGED,
    *(f"{MOVE}:{count}" for count in range(1, 16, 2)),
    *(f"file.rename.before:{count}" for count in (1, 2, 4, 6, 8, 10, 12, 13, 14)),
    *(f"file.rename.after:{count}" for count in (1, 3, 5, 7, 9, 11, 12, 13, 14)),
]
"""Three for each failpoint of leaving. tests/lifecycle/test_keeping_data.py tries every count, without traffic."""


def test_commands_of_the_readme_form_and_dismantle_a_cluster(tmp_path):
    ports = iter(free_ports(4))
    blocks = re.findall(r"^```sh\n(.*?)^```", SCRIPT.with_name("README.md").read_text(), re.MULTILINE | re.DOTALL)
    text = "".join(blocks).replace("examples/wizard/wizard.py", str(SCRIPT))
    text = re.sub(r"\b(977|1003)\d\b", lambda _: str(next(ports)), text)
    *runs, form, members, dismantle, history = filter(None, text.splitlines())
    invite, join = form.split("|")
    folders = mx1, mx2 = tmp_path / "mx1", tmp_path / "mx2"

    with SmtpServer() as receiver, Terminals(tmp_path) as terminals:

        def output(line, typed=None):
            done = terminals.run(line, typed)
            assert done.returncode == 0, done.stderr
            return done.stdout

        products = [terminals.start(f"{each} --release 127.0.0.1:{receiver.port}") for each in runs]
        for folder, product, line in zip(folders, products, runs, strict=True):
            eventually(lambda product=product: product.alive() and count_listeners(product) == 2)
            assert ask(folder, "state") == {"result": "standalone"}
            with smtplib.SMTP("127.0.0.1", int(line.split()[-1]), "client.test", SECONDS) as client:
                client.sendmail(f"{folder.name}@example.net", "postmaster@example.org", "Subject: Hi\r\n\r\nHello\r\n")
        for mistake in (["join", "nonsense"], ["remove"], ["_client"], ["release", "nonsense"], ["accept", "nowhere"]):
            assert ask(mx2, *mistake)["error"]

        invitation = output(invite)
        assert ask(mx2, "preview", invitation) == {"result": {}}
        output(join, invitation)
        assert json.loads(output(members)).keys() == {"mx1", "mx2"}
        eventually(lambda: len(ask(mx1, "held").get("result", ())) == 2)

        output(dismantle)
        for folder in folders:
            eventually(lambda folder=folder: ask(folder, "state") == {"result": "standalone"})
            ((message, sender),) = ask(folder, "held")["result"].items()
            assert sender == f"{folder.name}@example.net"
            assert ask(folder, "release", message) == {"result": None}
        assert len(receiver.taken) == 2
        past = json.loads(output(history))
        assert {"invite", "join", "destroy"} <= {action for _, action, _ in past["changes"]}
        assert {"cluster-destroyed", "cluster-left"} <= {each["event"] for each in past["events"]}

        request, certificates = str(tmp_path / "request"), str(tmp_path / "certificates")
        assert ask(mx2, "request", request) == ask(mx1, "issue", request, certificates) == {"result": None}
        assert ask(mx2, "accept", certificates)["result"].endswith(".backup")
        eventually(lambda: ask(mx2, "state") == {"result": "member"})
        assert ask(mx2, "leave") == {"result": None}
        assert ask(mx1, "members") == {"result": {"mx1": "voter"}}
        assert [each.stop(SECONDS) for each in products] == [0, 0]


def count_listeners(product):
    """Count the TCP ports of a product, which has one for its node and one for mail."""
    main = psutil.Process(product.process.pid)
    sockets = [each for process in (main, *main.children()) for each in process.net_connections("tcp")]
    return sum(each.status == psutil.CONN_LISTEN for each in sockets)


@pytest.mark.nightly
def test_three_hosts_form_a_cluster_leave_it_and_form_another(tmp_path):
    with Site(tmp_path) as site:
        mx1, mx2, mx3 = site.hosts
        site.join(mx2, mx1)
        site.join(mx3, mx1)
        site.remove(mx3, mx1)
        assert site.take(mx3, "state") == "standalone"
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
