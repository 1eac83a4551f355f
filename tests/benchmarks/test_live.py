"""The arguments and the mail of `./run bench --policy`. Its runs need Go, and are in tests/e2e."""

import subprocess
import sys
from argparse import ArgumentTypeError
from ipaddress import ip_address
from itertools import islice

import pytest

from benchmarks.live import origins
from benchmarks.live.target import Target
from benchmarks.support import mail
from raftcluster.mail.greylist.envelope.client_names import pool_of
from raftcluster.mail.greylist.machine.rules import network_of
from tests.support.checkout import ROOT


def test_live_benchmark_requires_a_target_address() -> None:
    command = [sys.executable, "-S", "-m", "benchmarks.live", "--policy"]
    result = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=60, check=False)
    assert result.returncode == 2
    assert "there is no default" in result.stderr


def test_benchmark_accepts_postfix_style_server_addresses() -> None:
    assert Target.parse("inet:mx1:10023") == Target.parse("mx1:10023") == Target("mx1:10023", ("mx1", 10023))
    assert Target.parse("inet:[::1]:10023") == Target("[::1]:10023", ("::1", 10023))
    assert Target.parse("unix:/run/policy") == Target("/run/policy")


@pytest.mark.parametrize("text", ["", "mx1", ":10023", "mx1:0", "mx1:65536", "::1:25", "a:1,b:2", "unix:private/x"])
def test_malformed_target_address_is_rejected(text: str) -> None:
    with pytest.raises(ArgumentTypeError, match="write HOST:PORT"):
        Target.parse(text)


def test_generated_mail_uses_only_reserved_addresses() -> None:
    def variety(drawn: list[mail.Origin]) -> list[int]:
        rows = [(network_of(client, 24, 64), pool_of(name, client), *rest) for client, name, *rest in drawn]
        return [len(set(column)) for column in zip(*rows, strict=True)]

    moved = list(islice(origins.draw_origins(with_names=True), 2000))
    assert variety(moved) == variety(list(mail.draw_origins(origins.SEED, 2000)))
    assert not any(ip_address(each.client).is_global for each in moved)
    assert all(each.name == "unknown" or each.name.endswith(".invalid") for each in moved)
