"""Reading values, host lists and tokens from files: encodings, syntax errors and size limits."""

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from raftcluster import Rejected
from raftcluster.cli.common import TYPED_BYTES, read_token
from raftcluster.cli.main import main
from raftcluster.config import limits as config_limits
from raftcluster.internal import limits
from raftcluster.mail.greylist import limits as greylist_limits
from raftcluster.membership.joining.join import BUNDLE
from tests.support.builders import make_control_server
from tests.support.clusters import Cluster

pytestmark = pytest.mark.usefixtures("real_nodes")

encodings = pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])


@pytest.fixture(scope="module")
def directory(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """The data directory of a running node."""
    with (
        Cluster(tmp_path_factory.mktemp("files"), 1) as cluster,
        closing(make_control_server(cluster.nodes[0], cluster.path(0) / "control.sock")) as server,
    ):
        server.start()
        yield cluster.path(0)


def set_value(directory: Path, content: bytes, *options: str) -> tuple[Any, str]:
    """Set a value from standard input. Return the stored value (None if rejected) and the standard error."""
    config = ["-C", str(directory), "config"]
    done = CliRunner().invoke(main, [*config, "set", "--local", "local/a", "--file", "-", *options], input=content)
    if done.exit_code == 4:
        return None, done.stderr
    assert done.exit_code == 0, done.stderr
    return json.loads(CliRunner().invoke(main, [*config, "get", "local/a", "--json"]).stdout)["value"], done.stderr


@pytest.mark.slow
@encodings
@pytest.mark.parametrize(("text", "value"), [('{\r\n"Büro": "5 €"}\r\n', {"Büro": "5 €"}), ("Grüße\r\n", "Grüße\n")])
def test_value_can_be_read_from_a_file_in_any_common_encoding(
    directory: Path, encoding: str, text: str, value: Any
) -> None:
    assert set_value(directory, text.encode(encoding)) == (value, "")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "line"),
    [
        ('{\r\n"a": 1,}', 2),
        ("[\n1,\n2,]", 3),
        ("{'a': 1}", 1),
        ('// note\n{"a": 1}', 1),
        ('[{"a": 1}', 1),
        ("{a: 1}", 1),
    ],
)
def test_json_syntax_error_reports_its_line_number(directory: Path, text: str, line: int) -> None:
    stored, error = set_value(directory, text.encode())
    assert stored is None
    assert f"line {line}," in error
    assert "--text" in error
    assert set_value(directory, text.encode(), "--text") == (text, "")


@pytest.mark.parametrize("text", ["[mail]\na=1", "[192.0.2.1]:25", "[2001:db8::1]", "{name} waits", '"A" <a@b>', ""])
def test_bracketed_non_json_value_is_stored_as_text(directory: Path, text: str) -> None:
    assert set_value(directory, text.encode()) == (text, "")


@pytest.mark.parametrize("content", [b"\x89PNG\r\n\x1a\n\0\0", b"[" * 100_000], ids=["binary", "deep"])
def test_undecodable_value_file_is_rejected(directory: Path, content: bytes) -> None:
    assert set_value(directory, content)[0] is None


@encodings
def test_host_list_is_decoded_from_common_encodings(tmp_path: Path, encoding: str) -> None:
    content = '127.0.0.1\r\n\r\n# Büro\r"127.0.0.1",\r\n'.encode(encoding)
    (tmp_path / "hosts").write_bytes(content)
    for source in (["--from", str(tmp_path / "hosts")], ["-"]):
        done = CliRunner().invoke(main, ["inspect", *source, "--json"], input=content)
        assert list(json.loads(done.stdout)["left_out"].values()) == ["this host"]


def test_invalid_host_error_reports_its_line_number() -> None:
    assert "line 2: 'mx:x' is not a valid host" in CliRunner().invoke(main, ["inspect", "-"], input="\nmx:x").stderr


@encodings
@pytest.mark.parametrize("text", ["rc1.a.b", "rc1.a.b\r\n", "\r\n# für mx2\r\n  rc1.a.b \r\nmore\r\n"])
def test_token_input_accepts_common_text_encodings(encoding: str, text: str) -> None:
    with CliRunner().isolation(text.encode(encoding)):
        assert read_token() == "rc1.a.b"


def test_search_for_a_token_is_limited() -> None:
    with CliRunner().isolation(b"#" * TYPED_BYTES + b"\nrc1.a.b\n"), pytest.raises(Rejected, match="no token in its"):
        read_token()


@pytest.mark.parametrize("text", ["two\nlines\n", "no end", "\x1b[1mbold\r\n\n"])
def test_text_value_round_trips_unchanged(directory: Path, text: str) -> None:
    set_value(directory, text.encode(), "--text")
    get = ["-C", str(directory), "config", "get", "local/a"]
    assert CliRunner().invoke(main, [*get, "--raw"]).stdout_bytes == text.encode()
    assert CliRunner().invoke(main, get).stdout_bytes == text.removesuffix("\n").encode() + b"\n"


@pytest.mark.parametrize("size", [config_limits.CONFIG_VALUE_BYTES + 1, limits.CARRIED_BYTES, limits.CARRIED_BYTES + 1])
def test_oversized_value_error_states_the_size_limit(directory: Path, size: int) -> None:
    done = CliRunner().invoke(main, ["-C", str(directory), "config", "set", "a/b", "--file", "-"], input=b"x" * size)
    assert done.exit_code == 4
    assert str(config_limits.CONFIG_VALUE_BYTES) in done.stderr


READERS = {
    "config set a/b --file /dev/zero": "more than 4194304 bytes",
    "config set a/b --file -": "more than 4194304 bytes",
    "inspect --from /dev/zero": "more than 1048576 bytes",
    "inspect -": "more than 1048576 bytes",
    "join 127.0.0.1:1 --no-firewall": "line 1: it is not UTF-8 text",
    "certs export --request /dev/zero out": "more than 4194304 bytes",
    "certs import .": "more than 4194304 bytes",
    "destroy --tombstone /dev/zero": "more than 4194304 bytes",
    "greylist lists import /dev/zero": "more than 33554432 bytes",
    "greylist lists import lines": "more than 1000000 lines",
    "greylist import /dev/zero": "line 1: it is not UTF-8 text",
    "greylist learn /dev/zero": "no newline within",
    "backup verify -": "does not start with a backup header",
    "backup verify block": "a block has more than",
}
EACH = """
import resource, sys
from raftcluster.cli.main import main
resource.setrlimit(resource.RLIMIT_DATA, (10**9, 10**9))
for command in sys.argv[2:]:
    print(main(["-C", sys.argv[1], *command.split()], standalone_mode=False))
"""


@pytest.mark.slow
def test_commands_reject_oversized_input_without_exhausting_memory(directory: Path, tmp_path: Path) -> None:
    (tmp_path / "lines").write_bytes(b"ab\r" * (greylist_limits.LIST_FILES_BYTES // 3))
    for name in ("block", BUNDLE):
        (tmp_path / name).write_bytes(b"raftcluster backup 1\n\xff\xff\xff\xff")
        os.truncate(tmp_path / name, 5 * limits.GIB)
    with open("/dev/zero", "rb") as zeros:
        command = [sys.executable, "-c", EACH, str(directory), *READERS]
        done = subprocess.run(command, stdin=zeros, cwd=tmp_path, capture_output=True, text=True, timeout=120)
    errors = done.stderr.splitlines()
    assert len(errors) == len(READERS), done.stderr
    assert "0" not in done.stdout.split(), done.stderr
    assert [error for error, wanted in zip(errors, READERS.values(), strict=True) if wanted not in error] == []
