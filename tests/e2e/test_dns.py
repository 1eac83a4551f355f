"""SPF, and the manual's restriction for dnswl.org, in a real Postfix.

The only name server is on the host's loopback.
"""

import asyncio
import re
from contextlib import ExitStack
from pathlib import Path

from raftcluster.mail.greylist.dns.nameservers import Nameservers
from tests.e2e.daemons.postfix import DOMAIN, Postfix, SystemLog
from tests.e2e.hosts import Hosts
from tests.e2e.node import RaftNode
from tests.support import checkout
from tests.support.builders import make_resolver
from tests.support.helpers import eventually
from tests.support.name_server import NameServer

BOX = f"box@{DOMAIN}"


def test_greylisting_honors_spf_and_dnswl(
    hosts: Hosts, names: NameServer, system_log: SystemLog, tmp_path: Path
) -> None:
    (dnswl,) = re.findall("`(permit_dnswl_client [^`]*)`", (checkout.ROOT / "docs/mail/postfix.md").read_text())
    for host, answer in (
        (1, "127.0.5.2"),
        (2, "127.0.5.0"),
        (3, "127.0.0.255"),
        (4, "127.0.10.3"),
    ):  # the last two refuse
        names.add(f"{host}.0.18.198.list.dnswl.org", "A", answer)
    names.spf("pool.test", "ip4:192.0.2.7 ip4:198.51.100.7 -all")
    names.spf("partner.test", "ip4:192.0.2.7 -all")
    names.spf("customer.test", "include:_spf.google.com -all")
    names.spf("_spf.google.com", "ip4:198.19.0.0/24 -all")
    names.spf(f"client.{DOMAIN}", "include:_spf.google.com -all")  # the name in HELO
    node = RaftNode(hosts, 1, tmp_path)

    def answer(client: str, sender: str) -> int:
        """Each client has a domain of its own, so that only SPF can relate them."""
        return postfix.send(client, sender, BOX, name=f"mail.{client.replace('.', '-')}.test").recipient.code

    def look_up(client: str, sender: str, result: str) -> None:
        """Fill the node's cache: on a loaded machine a check would go on without the answer."""
        eventually(lambda: node.explain(client, sender, BOX)["spf"] == result, 60, f"SPF says {result}")

    with ExitStack() as stack:
        node.init()
        stack.callback(node.stop)
        postfix = Postfix(hosts, 1, system_log, f"{dnswl}, {node.serve()}")
        stack.callback(postfix.close)
        postfix.launch()
        node.output_of("greylist", "lists", "add", "allow", "sender-domain", "partner.test")
        postfix.wait()

        assert [answer(f"198.18.0.{host}", "a@far.test") for host in (1, 2, 3, 4)] == [250, 450, 450, 450]

        eventually(lambda: answer("198.19.0.7", "a@customer.test") == 250, 60, "the provider's host is exempt")
        assert answer("203.0.113.7", "a@customer.test") == 450
        eventually(lambda: answer("198.19.0.7", "<>") == 250, 60, "a bounce is judged by its HELO")

        look_up("203.0.113.7", "a@partner.test", "fail")
        assert [answer(client, "a@partner.test") for client in ("192.0.2.7", "203.0.113.7")] == [250, 450]

        assert answer("192.0.2.7", "a@pool.test") == 450
        node.output_of("greylist", "settings", "delay=1")
        retry = ("greylist", "explain", "198.51.100.7", "a@pool.test", BOX, "--name", "mail.other.test")
        told = eventually(lambda: re.search("(?s).*waited.*", node.output_of(*retry)), 60, "the pool's wait is over")[0]
        assert re.search(r"^first seen +\d", told, re.MULTILINE)
        assert re.search("^pool +pool.test", told, re.MULTILINE)
        assert [answer(client, "a@pool.test") for client in ("198.51.100.7", "203.0.113.7")] == [250, 450]


def test_resolver_reaches_a_link_local_name_server_with_a_zone_id(hosts: Hosts) -> None:
    assert hosts.run(1, "ip", "address", "add", "fe80::53/64", "dev", "lo", "nodad").returncode == 0
    with hosts.inside(1), NameServer(host="fe80::53%lo") as server:
        server.add("short.test", "TXT", '"one datagram"')
        server.add("long.test", "TXT", *(f'"{number:0200}"' for number in range(10)))  # This answer needs TCP.
        resolver = make_resolver(Nameservers.of(server.address))
        assert asyncio.run(resolver.query("short.test", "TXT")) == ["one datagram"]
        assert len(asyncio.run(resolver.query("long.test", "TXT"))) == 10
