"""Values, host lists and tokens from files as people save them."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from raftcluster.cli.common import read_token
from raftcluster.cli.main import main
from raftcluster.server.call_server import ControlServer
from tests.support.clusters import Cluster

pytestmark = pytest.mark.usefixtures("real_nodes")

encodings = pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-be", "utf-32", "cp1252"])


@pytest.fixture(scope="module")
def directory(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """That of a running node."""
    with (
        Cluster(tmp_path_factory.mktemp("files"), 1) as cluster,
        closing(ControlServer(cluster.nodes[0], cluster.path(0) / "control.sock")) as server,
    ):
        server.start()
        yield cluster.path(0)


def set_value(directory: Path, content: bytes, *options: str) -> tuple[Any, str]:
    """The stored value, None if it was refused, and the standard error."""
    config = ["-C", str(directory), "config"]
    done = CliRunner().invoke(main, [*config, "set", "--local", "local/a", "--file", "-", *options], input=content)
    if done.exit_code == 4:
        return None, done.stderr
    assert done.exit_code == 0, done.stderr
    return json.loads(CliRunner().invoke(main, [*config, "get", "local/a", "--json"]).stdout)["value"], done.stderr


@encodings
@pytest.mark.parametrize(("text", "value"), [('{\r\n"Büro": "5 €"}\r\n', {"Büro": "5 €"}), ("Grüße\r\n", "Grüße\n")])
def test_a_value_in_any_encoding(directory: Path, encoding: str, text: str, value: Any) -> None:
    stored, note = set_value(directory, text.encode(encoding))
    assert stored == value
    assert ("Windows-1252" in note) == (encoding == "cp1252")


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
def test_a_mistake_in_json_is_named_by_line(directory: Path, text: str, line: int) -> None:
    stored, error = set_value(directory, text.encode())
    assert stored is None and f"line {line}," in error and "--text" in error
    assert set_value(directory, text.encode(), "--text") == (text, "")


@pytest.mark.parametrize("text", ["[mail]\na=1", "[192.0.2.1]:25", "[2001:db8::1]", "{name} waits", '"A" <a@b>', ""])
def test_other_text_in_brackets_is_text(directory: Path, text: str) -> None:
    assert set_value(directory, text.encode()) == (text, "")


@pytest.mark.parametrize("content", [b"\x89PNG\r\n\x1a\n\0\0", b"[" * 100_000], ids=["binary", "deep"])
def test_an_unreadable_value_is_refused(directory: Path, content: bytes) -> None:
    assert set_value(directory, content)[0] is None


@encodings
def test_a_host_list_in_any_encoding(tmp_path: Path, encoding: str) -> None:
    content = '127.0.0.1\r\n\r\n# Büro\r"127.0.0.1",\r\n'.encode(encoding)
    (tmp_path / "hosts").write_bytes(content)
    for source in (["--from", str(tmp_path / "hosts")], ["-"]):
        done = CliRunner().invoke(main, ["add", *source, "--json"], input=content)
        assert list(json.loads(done.stdout)["left_out"].values()) == ["this host"]


def test_a_bad_host_is_named_by_line() -> None:
    assert "line 2: 'mx:x' is no host" in CliRunner().invoke(main, ["add", "-"], input="\nmx:x").stderr


@encodings
@pytest.mark.parametrize("text", ["rc1.a.b", "rc1.a.b\r\n", "\r\n# für mx2\r\n  rc1.a.b \r\nmore\r\n"])
def test_a_token_in_any_encoding(encoding: str, text: str) -> None:
    with CliRunner().isolation(text.encode(encoding)):
        assert read_token() == "rc1.a.b"
