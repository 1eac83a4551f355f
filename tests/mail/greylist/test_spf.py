"""SPF with a real `raftcluster serve`, asked as Postfix asks it, and a name server on loopback."""

import json
import socket
from pathlib import Path
from uuid import uuid4

import pytest
from click.testing import CliRunner

from raftcluster.cli.main import main
from tests.support.helpers import eventually, free_ports
from tests.support.name_server import NameServer
from tests.support.served import Served

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]


def ask(node: Served, client: str, sender: str) -> str:
    attributes = (
        f"request=smtpd_access_policy protocol_state=RCPT client_address={client} client_name=unknown "
        f"sender={sender} recipient=b@example.org instance={uuid4()}"
    )
    with socket.create_connection(("127.0.0.1", int(node.policy.rpartition(":")[2])), timeout=60) as connection:
        connection.sendall(attributes.replace(" ", "\n").encode() + b"\n\n")
        return connection.recv(4096).decode()


def test_policy_server_uses_spf_to_recognize_sending_hosts(tmp_path: Path) -> None:
    class Resolving(Served):
        deadline = 30

        def command(self) -> list[str]:
            return [*super().command(), "--nameserver", server.address]

    def greylist(*words: str) -> str:
        result = CliRunner().invoke(main, ["-C", str(node.directory), "greylist", *words])
        assert result.exit_code == 0, result.output
        return result.stdout

    with NameServer() as server:
        server.spf("shop.example", "ip6:2001:db8::/32 -all")
        server.spf("sendgrid.net", "ip4:192.0.2.0/24 -all")
        node = Resolving("mx1", tmp_path, *free_ports(2))
        node.init()
        try:
            node.start()
            greylist("settings", "delay=1")
            hosts = (f"2001:db8:{number:x}::1" for number in range(65_536))
            assert "DEFER" in ask(node, next(hosts), "a@shop.example")
            eventually(
                lambda: "X-Greylist" in ask(node, next(hosts), "a@shop.example"), what="a pass from a new network"
            )

            assert "sendgrid.net" in greylist("exemptions", "show")
            assert "DEFER" in ask(node, "192.0.2.7", "a@one.example")
            assert json.loads(greylist("exemptions", "renew", "--json"))["added"] == 1
            eventually(lambda: "DUNNO" in ask(node, "192.0.2.7", f"a@{uuid4()}.example"))

            greylist("settings", "dnsbl=missing.example")
            health = ["-C", str(node.directory), "health"]
            eventually(lambda: "missing.example lacks the test entry" in CliRunner().invoke(main, health).stdout)
        finally:
            node.stop()
