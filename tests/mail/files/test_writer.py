"""Writing shared files to one host's folder, and validating their names and contents."""

import codecs
import os
import zlib
from contextlib import suppress
from pathlib import Path
from random import Random

import pytest

from raftcluster import Rejected
from raftcluster.codec import Value
from raftcluster.mail.files import content
from raftcluster.mail.files import limits as files_limits
from raftcluster.mail.files.content import pack, unpack
from raftcluster.mail.files.writer import FilesNotWritten, Writer
from tests.support.helpers import SEED

pytestmark = pytest.mark.usefixtures("tools")

TABLE = "# staff\nann@example.org OK\njörg@example.org OK\n"
OTHER = "ben@example.org OK\n"


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    return tmp_path / "shared"


def problems(writer: Writer, files: dict[str, Value]) -> dict[str, str]:
    with suppress(FilesNotWritten):
        writer.apply({f"files/{name}": value for name, value in files.items()}, 1)
        assert not writer.status["problems"]
    return writer.status["problems"]


def inodes(folder: Path) -> dict[str, int]:
    return {each.name: each.stat().st_ino for each in folder.iterdir()}


@pytest.mark.parametrize(
    "saved",
    [
        TABLE.replace("\n", "\r\n").encode(),
        TABLE.replace("\n", "\r").encode(),
        TABLE.rstrip().encode(),
        codecs.BOM_UTF8 + TABLE.encode(),
        TABLE.replace("\n", "\r\n").encode("utf-16"),
        codecs.BOM_UTF16_BE + TABLE.encode("utf-16-be"),
        TABLE.encode("cp1252"),
    ],
)
def test_stored_value_is_served_as_utf8_with_line_feeds(saved: bytes) -> None:
    assert unpack("a.table", zlib.compress(saved)) == TABLE


def test_binary_and_oversized_files_are_rejected() -> None:
    with pytest.raises(Rejected, match="line 1: it is not UTF-8 text"):
        unpack("a.table", zlib.compress(bytes(12) + b"\x61\x15\x06\0" + bytes(500)))
    with pytest.raises(Rejected, match="when compressed"):
        pack("a.table", Random(SEED).randbytes(content.FILE_PACKED_BYTES).hex())


def test_written_files_are_world_readable_regardless_of_umask(folder: Path) -> None:
    before = os.umask(0o077)
    try:
        assert not problems(Writer(folder), {"a.table": pack("", TABLE), "b.cidr": OTHER, "c.txt": "word"})
    finally:
        os.umask(before)
    assert sorted(inodes(folder)) == ["a.table", "a.table.db", "b.cidr", "c.txt", "changed", "changed.db"]
    assert (folder / "a.table.db").read_text() == TABLE
    assert {each.stat().st_mode & 0o777 for each in folder.iterdir()} == {0o644}
    assert folder.stat().st_mode & 0o777 == 0o755


@pytest.mark.parametrize("mode", [0o600, 0o640, 0o440])
def test_file_that_is_closed_to_others_stays_closed(folder: Path, mode: int) -> None:
    assert not problems(Writer(folder), {"a.table": TABLE, "c.txt": "word"})
    group = 4321 if os.geteuid() == 0 else os.getegid()
    os.chown(folder / "a.table", -1, group)
    (folder / "a.table").chmod(mode)
    (folder / "a.table.db").unlink()
    assert not problems(Writer(folder), {"a.table": TABLE + "# changed\n", "c.txt": "other"})
    assert (folder / "a.table").read_text().endswith("# changed\n")
    found = [(folder / name).stat() for name in ("a.table", "a.table.db")]
    assert [(each.st_mode & 0o777, each.st_gid) for each in found] == [(mode, group)] * 2
    assert (folder / "c.txt").stat().st_mode & 0o777 == 0o644


def test_folder_is_not_created_when_there_are_no_files(folder: Path) -> None:
    assert not problems(Writer(folder), {})
    assert not folder.exists()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "bad", "problem"),
    [
        ("a.table", OTHER + "ann\nben\n", "a.table, line 2: expected format: key whitespace value, and 1 more"),
        ("a.cidr", "192.0.2.1\n", "a.cidr, line 1"),
        ("a.table", b"not compressed", "does not contain text"),
        ("a.table", zlib.compress(TABLE.encode())[:-5], "does not contain text"),
        ("a.table", zlib.compress(b"\n" * (files_limits.FILE_BYTES + 1), 1), "at most 32 MiB"),
        ("a.table", [1], "does not contain text"),
        ("a.table", None, "does not contain text"),
    ],
    ids=["lines", "pattern", "bytes", "cut", "large", "list", "null"],
)
def test_invalid_update_does_not_overwrite_the_existing_file(folder: Path, name: str, bad: Value, problem: str) -> None:
    writer = Writer(folder)
    problems(writer, {name: TABLE})
    before = inodes(folder)
    assert problem in problems(writer, {name: bad, "z.txt": OTHER})[name]
    assert inodes(folder) == {**before, "z.txt": (folder / "z.txt").stat().st_ino}
    assert (folder / name).read_text() == TABLE


@pytest.mark.parametrize("name", ["max_size", "changed", "../a.txt", "b/a.txt"])
def test_config_keys_that_are_not_file_names_are_ignored(folder: Path, name: str) -> None:
    assert problems(Writer(folder), {name: TABLE}) == {}
    assert list(inodes(folder.parent)) == ["bin"]


@pytest.mark.parametrize("name", ["a.table.db", "a.db", ".txt", "-a.table"])
def test_files_with_invalid_names_are_not_written(folder: Path, name: str) -> None:
    assert "is not a valid name for a shared file" in problems(Writer(folder), {name: TABLE})[name]
    assert not inodes(folder)
    assert sorted(inodes(folder.parent)) == ["bin", "shared"]


def test_postfix_reload_is_triggered_only_when_a_pattern_file_changes(folder: Path) -> None:
    writer = Writer(folder)
    problems(writer, {"a.table": TABLE, "b.regexp": TABLE})
    first = inodes(folder)
    problems(writer, {"a.table": OTHER, "b.regexp": TABLE})
    second = inodes(folder)
    problems(writer, {"a.table": OTHER, "b.regexp": OTHER})
    assert {name for name in first if first[name] != second[name]} == {"a.table", "a.table.db"}
    assert {name for name in first if second[name] != inodes(folder)[name]} == {"b.regexp", "changed", "changed.db"}


def test_writer_reverts_local_edits(folder: Path) -> None:
    writer = Writer(folder)
    problems(writer, {"a.table": TABLE, "b.table": TABLE, "c.table": TABLE})
    (folder / "a.table").write_text(OTHER)
    (folder / "b.table.db").unlink()
    problems(writer, {"a.table": TABLE, "b.table": TABLE})
    assert {each.read_text() for each in folder.glob("?.table*")} == {TABLE}
    assert len(list(folder.glob("?.table*"))) == 6
    assert writer.status["left_over"] == ["c.table"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("option", "line"),
    [
        ("-x", "alias_maps = hash:/etc/aliases, hash:{0}/shared/a.table"),
        ("-x", "mailbox_command_maps = proxy:hash:{0}//bin/../shared/a.table"),
        ("-x", "virtual_uid_maps = unionmap:{{static:5, hash:{0}/link/a.table}}"),
        ("-x", "alias_maps = hash:{0}/aliases"),
        ("-xP", "local/unix/alias_maps = hash:{0}/shared/a.table"),
    ],
)
def test_tables_are_not_written_to_a_directory_with_privileged_postfix_maps(
    folder: Path, tools: Path, option: str, line: str
) -> None:
    writer, settings = Writer(folder), tools / f"postconf{option}"
    (folder.parent / "link").symlink_to(folder)
    (folder.parent / "aliases.db").symlink_to(folder / "a.table.db")
    (tools / "postconf-M").write_text("local unix - n n - - local\nsmtp inet n - n - - smtpd\n")
    settings.write_text(line.format(folder.parent))
    problem = problems(writer, {"a.table": TABLE})["a.table"]
    assert f"{line.split()[0]} names the shared folder" in problem
    assert str(folder) in problem
    assert not folder.exists()
    settings.write_text(f"alias_maps = hash:{folder}-own/a\nsmtp/inet/virtual_alias_maps = hash:{folder}/a.table\n")
    assert not problems(writer, {"a.table": TABLE})
    settings.unlink()
    assert "cannot be checked" in problems(writer, {"a.table": OTHER})["a.table"]


def test_host_without_postfix_writes_only_txt_files(folder: Path, tools: Path) -> None:
    assert "install Postfix's package for that type" in problems(Writer(folder), {"a.pcre": TABLE})["a.pcre"]
    (tools / "postmap").unlink()
    (tools / "postconf").unlink()
    assert problems(Writer(folder), {"a.table": TABLE, "b.txt": OTHER}) == {
        "a.table": "postmap is not installed (install Postfix; only files that end in .txt work without it)"
    }
    assert (folder / "b.txt").read_text() == OTHER
    assert not (folder / "a.table").exists()


def test_txt_files_are_written_even_if_main_cf_is_missing(folder: Path, tools: Path) -> None:
    for name in ("postmap", "postconf"):
        fatal = f"{name}: fatal: open /etc/postfix/main.cf: No such file or directory"
        (tools / name).write_text(f"#!/bin/sh\necho {fatal} >&2; exit 1\n")
    found = problems(Writer(folder), {"a.cidr": TABLE, "b.txt": OTHER})
    assert found == {"a.cidr": "a.cidr: postmap: fatal: open /etc/postfix/main.cf: No such file or directory"}
    assert list(inodes(folder)) == ["b.txt"]


def test_existing_files_are_kept_when_the_file_limit_is_exceeded(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(files_limits, "FILES", 1)
    writer = Writer(folder)
    problems(writer, {"b.txt": TABLE})
    assert list(problems(writer, {"a.txt": TABLE, "b.txt": OTHER})) == ["a.txt"]
    assert (folder / "b.txt").read_text() == OTHER
    assert list(problems(Writer(folder), {"a.key": 5, "b.txt": TABLE})) == ["a.key"]
