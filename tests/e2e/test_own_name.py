"""Members that know each other by name, on hosts that resolve their own names to 127.0.1.1, as Debian arranges."""

import json
import shutil
from contextlib import ExitStack, contextmanager
from pathlib import Path
from socketserver import BaseRequestHandler, UDPServer
from threading import Thread

import dns.message
import dns.rcode
import dns.rdatatype
import dns.rrset
import pytest

from raftcluster.storage.directory import DataDirectory
from tests.e2e.hosts import LINK, Hosts, ip
from tests.e2e.node import PORT, RaftNode, settle
from tests.support.helpers import eventually

pytestmark = pytest.mark.nightly


@pytest.fixture
def pair():
    """Two hosts without a name server. Each has its own /etc/hosts, which `write_names` fills."""
    with Hosts(2) as hosts, ExitStack() as undo:
        for number in hosts.numbers:
            folder = Path("/etc/netns", hosts.namespace(number))
            folder.mkdir(parents=True)
            undo.callback(shutil.rmtree, folder)
            (folder / "resolv.conf").touch()
            (folder / "hosts").touch()
        yield hosts


def write_names(hosts, addresses):
    """Give each host Debian's line for itself, and the other hosts' names at `addresses`, which are by host number."""
    for number in hosts.numbers:
        lines = [f"{address} mx{each}.test\n" for each, address in {**addresses, number: "127.0.1.1"}.items()]
        Path("/etc/netns", hosts.namespace(number), "hosts").write_text("".join(["127.0.0.1 localhost\n", *lines]))


@contextmanager
def name_server_with_only_ipv6(hosts, number, address):
    """Run a name server on a host's loopback address. It answers AAAA queries with `address`, and fails all others."""

    class Handler(BaseRequestHandler):
        def handle(self):
            data, sock = self.request
            query = dns.message.from_wire(data)
            response = dns.message.make_response(query, recursion_available=True)
            if query.question[0].rdtype == dns.rdatatype.AAAA:
                response.answer.append(dns.rrset.from_text(query.question[0].name, 0, "IN", "AAAA", address))
            else:
                response.set_rcode(dns.rcode.SERVFAIL)
            sock.sendto(response.to_wire(), self.client_address)

    with hosts.inside(number):
        server = UDPServer(("127.0.0.1", 53), Handler)
    with server:
        Thread(target=server.serve_forever).start()
        try:
            yield
        finally:
            server.shutdown()


def form(first, second, undo):
    first.output_of("init", "--name", "e2e", "--node", "mx1.test")
    undo.callback(first.stop)
    first.serve()
    token = first.output_of("invite", "mx2.test")
    second.output_of("join", f"mx1.test:{PORT}", "--node", "mx2.test", stdin=token)
    undo.callback(second.stop)
    second.serve()
    settle([first.directory, second.directory])


@pytest.mark.parametrize(
    ("families", "listen"), [({6}, "::"), ({4}, "0.0.0.0"), ({4, 6}, "0.0.0.0")], ids=["IPv6", "IPv4", "both"]
)
def test_cluster_forms_in_the_address_family_that_the_hosts_have(pair, tmp_path, families, listen):
    for number in pair.numbers:
        ip("-n", pair.namespace(number), "address", "add", f"fd00:77::{number}/64", "dev", LINK, "nodad")
        if 4 not in families:
            ip("-4", "-n", pair.namespace(number), "address", "flush", "dev", LINK)
        if 6 not in families:
            pair.run(number, "sh", "-c", "echo 1 >/proc/sys/net/ipv6/conf/all/disable_ipv6").check_returncode()
    write_names(pair, {each: pair.address(each) if 4 in families else f"fd00:77::{each}" for each in pair.numbers})
    nodes = [RaftNode(pair, number, tmp_path) for number in pair.numbers]
    with ExitStack() as undo:
        form(*nodes, undo)
        assert [DataDirectory.look(each.directory).read_node()["listen"] for each in nodes] == [[listen, PORT]] * 2


def test_members_mail_is_exempt_after_a_restart_without_its_name(pair, tmp_path):
    write_names(pair, {each: pair.address(each) for each in pair.numbers})
    first, second = (RaftNode(pair, number, tmp_path) for number in pair.numbers)

    def rule():
        return first.explain(pair.address(2), "ann@far.test", "box@example.test")["rule"]

    with ExitStack() as undo:
        form(first, second, undo)
        eventually(lambda: rule() == "member")
        eventually(lambda: "mx2.test" in DataDirectory.look(first.directory).read_node().get("known_addresses", ()))

        first.kill()
        write_names(pair, {})
        first.serve()
        eventually(lambda: rule() == "member")


@pytest.mark.parametrize("source", ["name server", "hosts file"])
def test_firewall_keeps_a_members_ipv4_address_only_while_the_query_for_it_fails(pair, tmp_path, source):
    write_names(pair, {each: pair.address(each) for each in pair.numbers})
    first, second = (RaftNode(pair, number, tmp_path) for number in pair.numbers)

    def admitted():
        return json.loads(first.command("status", "--json").stdout or "{}").get("firewall", {}).get("members", [])

    with ExitStack() as undo:
        form(first, second, undo)
        eventually(lambda: "mx2.test" in DataDirectory.look(first.directory).read_node().get("known_addresses", ()))
        second.kill()  # A link would get its address admitted in any case.
        first.kill()

        if source == "hosts file":
            write_names(pair, {2: "fd00:77::2"})
        else:
            write_names(pair, {})
            undo.enter_context(name_server_with_only_ipv6(pair, 1, "fd00:77::2"))
        first.launch()
        eventually(lambda: "fd00:77::2" in admitted())
        assert (pair.address(2) in admitted()) == (source == "name server")
