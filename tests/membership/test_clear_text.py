"""Invitations, joins and rotations show no secret on the wire. Every connection passes a recorder."""

import socket
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

import pytest

import raftcluster
from raftcluster import Node
from raftcluster.errors import RaftclusterError
from raftcluster.membership.trust import keystore
from raftcluster.transport import certificates
from tests.support.clusters import SECONDS
from tests.support.helpers import eventually, free_ports
from tests.support.secret_search import find_secrets, key_encodings, private_key_prefixes, token_encodings
from tests.support.tap import Tap

pytestmark = [pytest.mark.usefixtures("real_nodes", "signs_in_child"), pytest.mark.slow]

MARKER = b"this passes in clear text"


def none_on_error(act: Callable[[], object]) -> Callable[[], object]:
    def attempt() -> object:
        try:
            return act()
        except RaftclusterError:
            return None

    return attempt


def test_no_secret_is_sent_in_clear_text(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    made: list[bytes] = []

    def recording_new_key() -> bytes:
        made.append(certificates.new_key())
        return made[-1]

    monkeypatch.setattr(keystore, "new_key", recording_new_key)
    ports = [("127.0.0.1", port) for port in free_ports(2)]
    with ExitStack() as stack:
        taps = [stack.enter_context(Tap(where)) for where in ports]
        paths = [tmp_path / "mx1", tmp_path / "mx2"]
        raftcluster.init(paths[0], cluster="mail", node="mx1", listen=ports[0], advertise=taps[0].address)
        first = stack.enter_context(Node.open(paths[0], ready_seconds=SECONDS))
        token = str(first.members.invite("mx2"))
        raftcluster.join(
            paths[1], address=taps[0].address, token=token, node="mx2", listen=ports[1], advertise=taps[1].address
        )
        second = stack.enter_context(Node.open(paths[1], ready_seconds=SECONDS))
        eventually(lambda: len(first.status()["voters"]) == 2, SECONDS, "both vote")
        eventually(lambda: all(node.certs.show().pending is None for node in (first, second)), SECONDS)
        number = eventually(none_on_error(first.certs.rotate), SECONDS, "a rotation begins")
        assert number == 3
        first.certs.wait(3)
        eventually(lambda: len(made) >= 5, what="a key for each node and generation")
        tapped = {"{}:{}".format(*tap.address) for tap in taps}
        eventually(
            lambda: tapped & {link.address for node in (first, second) for link in node._mesh.links().values()},
            what="their link passes here",
        )

        secrets = {f"token: {form}": value for form, value in token_encodings(token).items()}
        for count, key in enumerate(made):
            secrets |= {f"key {count}: {form}": value for form, value in key_encodings(key).items()}
        secrets |= {f"any key: {form}": value for form, value in private_key_prefixes().items()}
        flows = [flow for tap in taps for flow in tap.flows()]
        assert sum(map(len, flows)) > 10_000, "the join and the links have passed"
        assert taps[0].flows(), "the join and the links have passed"
        assert find_secrets(secrets, flows) == []

        # The same search finds each of them when it does pass in clear text: sent the same way, to the same listener.
        for each in [MARKER, *secrets.values()]:
            with socket.create_connection(taps[0].address) as open_line:
                open_line.sendall(each)
        everything = {**secrets, "marker": MARKER}
        eventually(
            lambda: find_secrets(everything, taps[0].flows()) == sorted(everything),
            SECONDS,
            "the search finds what is there",
        )
