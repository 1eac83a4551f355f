"""The image and the Compose file work in real Podman, with the commands that the manual prints.

The only difference is the base image, which is a minimal Debian 12 under the official image's name.
"""

import json
import re
import shutil
from contextlib import ExitStack, closing

import pytest

from raftcluster.internal.version import VERSION
from tests.e2e.containers.mail_flow import GREYLISTED, all_mail_is_checked, offer_new_mail
from tests.e2e.containers.page import printed
from tests.e2e.containers.podman import OneMachine, podman_machine
from tests.e2e.daemons.postfix import DOMAIN, Postfix
from tests.released import releases
from tests.support import checkout
from tests.support.helpers import eventually

pytestmark = pytest.mark.nightly(part="containers")

FOLDER = "examples/containers"
IMAGE = "localhost/raftcluster"


def base_of(root):
    return re.findall(r"^ARG BASE=(.+)$", (root / FOLDER / "Dockerfile").read_text(), re.MULTILINE)[0]


BASE = base_of(checkout.ROOT)
NODES = ["node1", "node2", "node3"]
POSTFIX_IMAGE = f"""
FROM {BASE}
RUN apt-get update && DEBIAN_FRONTEND=noninteractive apt-get install --yes --no-install-recommends postfix
RUN postconf -F '*/*/chroot = n' && postconf -e maillog_file=/dev/stdout myhostname=mx3.test mydestination={DOMAIN} \\
    local_recipient_maps= mynetworks= inet_protocols=ipv4 smtpd_peername_lookup=no \\
    smtpd_authorized_xclient_hosts=0.0.0.0/0 \\
    'smtpd_recipient_restrictions = {printed("Connect Postfix", "inet:node3")}'
CMD ["postfix", "start-fg"]
"""
CHECK_AS_PRODUCT = """
import raftcluster
worker = raftcluster.Worker("/run/raftcluster/workers.sock")
print(worker.greylist.check(client="198.51.100.7", sender="anna@example.net", recipient="ben@example.org").reason)
"""


@pytest.fixture(scope="module")
def network():
    with OneMachine(2) as hosts:
        yield hosts


@pytest.fixture(scope="module")
def machine_with_images(network, tmp_path_factory):
    folder = tmp_path_factory.mktemp("podman")
    with podman_machine(network, folder) as machine:
        machine.import_debian(BASE)
        (folder / "postfix").mkdir()
        (folder / "postfix/Dockerfile").write_text(POSTFIX_IMAGE)
        machine.build("podman build --tag postfix postfix")
        yield machine


@pytest.fixture
def machine(machine_with_images, tmp_path):
    """The machine without containers, with its shell in the examples of a checkout."""
    machine = machine_with_images
    machine.directory = tmp_path / FOLDER
    update_checkout(machine)
    yield machine
    # Pytest shows this if the test has failed.
    print(
        machine.run("for each in $(podman ps --all --format '{{.Names}}'); do podman logs --tail 40 $each 2>&1; done")
    )
    machine.run("podman rm --all --force --time 0; podman volume rm --all")


@pytest.fixture
def cluster(machine):
    """The machine with the running cluster of this checkout."""
    machine.build(printed("Upgrade the containers", "podman-compose build"))
    start_cluster(machine)
    return machine


@pytest.fixture
def mail_servers(network, system_log):
    """mx1 and mx2 on the machine itself, which ask node1 and node2."""
    line = printed("Connect Postfix", "127.0.0.1:10041")
    with ExitStack() as stack:
        servers = [Postfix(network, n, system_log, line.replace("10041", f"1004{n}")) for n in network.numbers]
        for server in servers:
            stack.enter_context(closing(server)).start()
        yield servers


def root_of(machine):
    return machine.directory.parents[1]


def update_checkout(machine, release=None):
    """Put in the sources of this checkout or of a release, each with its own files for containers."""
    root = root_of(machine)
    for folder in checkout.LIBRARY:
        shutil.rmtree(root / folder, ignore_errors=True)
    if release:
        releases.extract(release, root)
        return
    for file in checkout.files():
        (root / file).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(checkout.ROOT / file, root / file)


def start_cluster(machine):
    machine.run(printed("Start the cluster", "openssl"))
    machine.run(printed("Start the cluster", "up -d"))
    machine.run(printed("Start the cluster", "probe ready"))
    eventually(lambda: voters(machine) == NODES, what="all nodes vote")


def start_postfix_container(machine, network):
    """Start mx3 in the nodes' network, and return its address."""
    machine.run("podman run --detach --name mx3 --network raftcluster postfix")
    address = machine.inspect("mx3")["NetworkSettings"]["Networks"]["raftcluster"]["IPAddress"]
    eventually(lambda: network.listens(1, 25, at=address), what="Postfix in its container listens")
    return address


def recreate_nodes(machine):
    machine.run(printed("Upgrade the containers", "podman stop"))


def wait_until_ready(machine, node):
    eventually(lambda: machine.attempt(f"podman exec {node} probe ready").returncode == 0, what=f"{node} is ready")


def members(machine):
    return json.loads(machine.run("podman exec node1 raftcluster status --json"))["members"]


def voters(machine):
    return sorted(member["name"] for member in members(machine) if member["role"] in ("voter", "leader"))


def version_of(machine, node):
    return machine.run(f"podman exec {node} raftcluster version").split()[1]


def threshold_at(machine, node):
    return machine.run(f"podman exec {node} raftcluster config get product/threshold").strip()


def product_learns_of_change(machine, value):
    change, show = printed("Connect your product", "config set").replace("6.5", value).splitlines()
    machine.run(change)
    eventually(lambda: f"{{'product/threshold': {value}}}" in machine.run(show), what="the product has the setting")


def test_image_is_complete_unprivileged_and_stops_at_any_moment(machine):
    machine.run(printed("Start the cluster", "openssl"))
    machine.build(f"cd {root_of(machine)}; {printed('The image', 'podman build')}")
    run = f"podman run --read-only --cap-drop ALL --network none --rm --entrypoint '' {IMAGE}"
    assert machine.run(f"{run} id -u") == "9777\n"
    assert re.search(r"^extension +in use$", machine.run(f"{run} raftcluster version"), re.MULTILINE)
    machine.run(f"{run} python3 -c 'import aiosmtpd, msgspec, prometheus_client, rich, tornado'")
    assert machine.run(f"{run} find /usr -name cc1 -o -name cc") == ""

    machine.run(
        "podman create --name alone --read-only --cap-drop ALL --volume data:/data --volume marks:/marks"
        " --volume ./raftcluster.secret:/secret:ro --env RAFTCLUSTER_SECRET_FILE=/secret"
        f" --env RAFTCLUSTER_NAME=mail --env RAFTCLUSTER_PEERS=alone=127.0.0.1 {IMAGE}"
    )
    # These moments cover Python's start, its imports, the creation of the cluster, and the running node.
    for seconds in (0, 0.1, 0.3, 0.6, 1, 1.5, 2, 3):
        machine.run(f"podman start alone; sleep {seconds}; podman stop --time 60 alone")
        # A process that has no handler yet has also opened nothing. Only SIGKILL, after the 60 s, would give 137.
        assert machine.inspect("alone")["State"]["ExitCode"] in (0, 143), seconds
    machine.run("podman start alone")
    eventually(lambda: machine.attempt("podman healthcheck run alone").returncode == 0, what="the node is healthy")
    wait_until_ready(machine, "alone")

    # The health check fails while the node hangs.
    freeze = "kill -{} $(pgrep --parent $(podman inspect --format '{{{{.State.Pid}}}}' alone))"
    machine.run(freeze.format("STOP"))
    assert machine.attempt("podman healthcheck run alone").returncode == 1
    machine.run(freeze.format("CONT") + "; podman stop --time 60 alone")
    assert machine.inspect("alone")["State"]["ExitCode"] == 0


def test_cluster_greylists_and_survives_a_kill_and_a_recreated_node(cluster, mail_servers, network):
    machine, (mx1, mx2) = cluster, mail_servers
    for node in NODES:
        description = machine.inspect(node)
        assert description["HostConfig"]["ReadonlyRootfs"]
        assert not description["EffectiveCaps"]
        assert set(re.findall(r"-> (.+):", machine.run(f"podman port {node}"))) == {"127.0.0.1"}
        machine.run(f"podman healthcheck run {node}")
    assert network.listens(1, 10041, at="127.0.0.1")
    assert not network.listens(1, 10041)

    # A mail that one node has deferred is accepted at another.
    machine.run("podman exec node3 raftcluster greylist settings delay=1s")
    mail = ("203.0.113.7", "anna@example.net", f"box@{DOMAIN}")
    assert mx1.send(*mail).recipient.code == 450
    eventually(lambda: mx2.send(*mail, subject="retry").recipient.code == 250, what="mx2 accepts the retry")
    assert "X-Greylist: delayed" in mx2.delivered("retry")

    # Podman restarts the leader after a kill, and no node has forgotten the mail.
    (leader,) = [member["name"] for member in members(machine) if member["role"] == "leader"]
    machine.run(f"kill -KILL {machine.inspect(leader)['State']['Pid']}")
    eventually(lambda: machine.inspect(leader)["RestartCount"] == 1, what="Podman has restarted the node")
    machine.run(printed("Start the cluster", "probe ready"))
    for number, server in enumerate(mail_servers, 1):
        assert offer_new_mail(network, network.address(number)) == GREYLISTED
        assert server.send(*mail).recipient.code == 250

    # The product's process, which keeps running, finds the socket of a new container.
    product_learns_of_change(machine, "6.5")
    assert machine.run("podman exec --interactive product python3", CHECK_AS_PRODUCT) == "new\n"
    node, product = machine.inspect("node1")["Id"], machine.inspect("product")["State"]["Pid"]
    machine.run("podman stop -t 60 node1 && podman rm node1 && podman-compose up -d node1")
    wait_until_ready(machine, "node1")
    assert machine.inspect("node1")["Id"] != node
    product_learns_of_change(machine, "7.5")
    assert machine.inspect("product")["State"]["Pid"] == product
    assert machine.run("podman exec --interactive product python3", CHECK_AS_PRODUCT) in ("early\n", "waited\n")


def test_upgrade_from_the_last_release_leaves_no_mail_unchecked(machine, mail_servers, network):
    build = printed("Upgrade the containers", "podman-compose build")
    update_checkout(machine, releases.PREDECESSOR)
    machine.run(f"podman tag {BASE} {base_of(root_of(machine))}")
    machine.build(build)
    start_cluster(machine)
    assert {version_of(machine, node) for node in NODES} == {releases.PREDECESSOR}
    product_learns_of_change(machine, "6.5")
    servers = [network.address(1), network.address(2), start_postfix_container(machine, network)]

    update_checkout(machine)
    machine.build(build)
    assert machine.run("find /var/lib/containers/storage/overlay -path '*/diff/src/*.secret'") == ""
    with all_mail_is_checked(network, servers):
        recreate_nodes(machine)
    for node in NODES:
        assert machine.inspect(node)["Image"] == machine.inspect(IMAGE)["Id"]
        assert version_of(machine, node) == VERSION
        assert threshold_at(machine, node) == "6.5"
    product_learns_of_change(machine, "7.5")

    # Mail passes once a node stays down, so the test above would have noticed unchecked mail.
    machine.run("podman stop --time 60 node3")
    assert offer_new_mail(network, servers[2]).startswith("250")
    assert offer_new_mail(network, servers[1]) == GREYLISTED


def test_cluster_grows_and_shrinks(cluster):
    machine = cluster
    product_learns_of_change(machine, "6.5")
    file = machine.directory / "compose.yaml"
    three_nodes = file.read_text()

    def with_copy(match):
        return match[0] + match[0].replace("node3", "node4").replace("10043", "10044").replace("9783", "9784")

    four_nodes = re.sub(r"^  node3\b.*\n(    .*\n)*", with_copy, three_nodes, flags=re.MULTILINE)
    file.write_text(four_nodes.replace("node2,node3", "node2,node3,node4"))
    recreate_nodes(machine)
    machine.run(printed("Add a node", "up -d node4"))
    eventually(lambda: voters(machine) == [*NODES, "node4"], what="the new node votes")
    assert threshold_at(machine, "node4") == "6.5"

    machine.run(printed("Remove a node", "members remove"))
    file.write_text(three_nodes)
    machine.run(printed("Start the cluster", "openssl"))
    recreate_nodes(machine)
    assert sorted(member["name"] for member in members(machine)) == NODES
    eventually(lambda: machine.attempt("podman exec node1 raftcluster health").returncode == 0, what="no alarm")


def test_lost_data_comes_back_and_destroy_leaves_nothing(cluster):
    machine = cluster
    product_learns_of_change(machine, "6.5")

    before = {member["name"]: member["id"] for member in members(machine)}
    machine.run(printed("Replace a lost volume", "volume rm"))
    eventually(lambda: voters(machine) == NODES, what="the replacement votes")
    assert [each["name"] for each in members(machine) if each["id"] != before[each["name"]]] == ["node2"]
    assert threshold_at(machine, "node2") == "6.5"

    machine.run(printed("Back up and restore", "backup verify"))
    product_learns_of_change(machine, "7.5")
    machine.run(printed("Back up and restore", "restore -"))
    machine.run(printed("Start the cluster", "probe ready"))
    eventually(lambda: voters(machine) == NODES, what="all nodes vote")
    assert [threshold_at(machine, node) for node in NODES] == ["6.5"] * 3

    destroy, *clean_up = printed("Destroy the cluster", "destroy").splitlines()
    machine.run(destroy, stdin="mail\n")
    eventually(lambda: machine.run("find /var/lib/containers/storage/volumes -name '*.mdb'") == "", what="no data")
    machine.run("\n".join(clean_up))
    assert machine.run("podman ps --all --quiet; podman volume ls --quiet") == ""
    assert not (machine.directory / "raftcluster.secret").exists()
