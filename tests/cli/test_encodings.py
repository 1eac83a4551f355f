"""Every command reads UTF-8 and marked UTF-16 alike. For any other file it names the line, and stores nothing."""

import json
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from random import Random
from typing import Any

import pytest
from click.testing import CliRunner, Result

from raftcluster import Rejected
from raftcluster.cli.common import read_token, secret
from raftcluster.cli.main import main
from raftcluster.testing import Cluster
from tests.support.builders import make_control_server
from tests.support.parts import backend_of

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("real_nodes")]

ENCODINGS = [("", "utf-8"), ("\ufeff", "utf-8"), ("\ufeff", "utf-16-le"), ("\ufeff", "utf-16-be")]
LINE_ENDS = ["\n", "\r\n", "\r"]
DUMP = "format=print\nHEADER=END\n 192.0.2.0/{sender}@example.net/box@example.org\n {now},{now}\nDATA=END\n"


@dataclass(frozen=True)
class Reader:
    """A command that reads a file, a line of such a file, and a command that shows what is stored.

    The triplets have no such command, because their listing has the time of the import.
    """

    command: str
    line: str
    show: str
    lines: int = 5
    file_name: str = "input"


READERS = {
    "shared file": Reader("files put --force --wait 0 a.txt {file}", "łukasz{n}@example.org", "files get a.txt"),
    "value": Reader("config set a/b --file {file}", "Łódź {n}", "config get a/b"),
    "list": Reader(
        "greylist lists import --sync --about sender {file}", "łukasz{n}@example.org", "greylist lists files"
    ),
    "triplets": Reader(
        "greylist move-in csv {file}", "192.0.2.7,łukasz{n}@example.net,box@example.org", "", lines=3_000
    ),
    "options": Reader(
        "greylist move-in postgrey {dump} --config {file}", "--greylist-text=później{n}", "greylist settings"
    ),
    "whitelist": Reader(
        "greylist move-in postgrey {dump} --config {options}",
        "łódź{n}.example",
        "greylist lists show",
        file_name="whitelist_clients",
    ),
    "hosts": Reader("inspect --from {file}", "127.0.0.1 # Łódź {n}", "members list"),
}


class Site:
    """A running node, and a folder for the files that it is given."""

    def __init__(self, cluster: Cluster, folder: Path) -> None:
        self.node = cluster[0]
        self.directory = cluster.path(0)
        self.folder = folder
        self.now = backend_of(self.node.greylist.records).header()["time"] // 1000
        (folder / "dump").write_text(DUMP.format(sender="anna", now=self.now))
        (folder / "options").write_text("--delay=120")

    def run(self, command: str, file: Path | None = None) -> Result:
        places = {"file": file, "dump": self.folder / "dump", "options": self.folder / "options"}
        words = [word.format(**places) for word in command.split()]
        return CliRunner().invoke(main, ["-C", str(self.directory), *words], catch_exceptions=False)

    def read(self, reader: Reader, content: bytes) -> Result:
        (self.folder / reader.file_name).write_bytes(content)
        return self.run(reader.command, self.folder / reader.file_name)

    def stored(self) -> Any:
        greylist = self.node.greylist
        return self.node.config.keys(""), greylist.settings(), greylist.lists.revision(), self.senders()

    def senders(self) -> list[str]:
        return sorted(json.loads(line)["sender"] for line in list(self.node.greylist.records.export("jsonl"))[1:-1])


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    with Cluster(1) as cluster, closing(make_control_server(cluster[0], cluster.path(0) / "control.sock")) as server:
        server.start()
        yield Site(cluster, tmp_path)


def saved_forms(lines: list[str], random: Random) -> Iterator[bytes]:
    """Yield the lines in each valid encoding. A surrogate becomes bytes that are invalid in that encoding."""
    for mark, encoding in ENCODINGS:
        yield (mark + random.choice(LINE_ENDS).join([*lines, ""])).encode(encoding, "surrogatepass")


@pytest.mark.parametrize("name", READERS)
def test_valid_encodings_give_the_result_of_plain_utf8(site: Site, name: str) -> None:
    reader = READERS[name]
    lines = [reader.line.format(n=number) for number in range(5)]

    def result(content: bytes) -> tuple[int, str, str, Any]:
        done = site.read(reader, content)
        shown = site.run(reader.show) if reader.show else done
        assert shown.exit_code == 0, shown.stderr
        return done.exit_code, done.stderr, shown.stdout, site.stored()

    plain = "\n".join([*lines, ""]).encode()
    before = site.stored()
    result(plain)
    assert name == "hosts" or site.stored() != before
    expected = result(plain)
    for content in saved_forms(lines, Random(name)):
        assert result(content) == expected
    assert result(b"".join(f"{line}\n".encode("utf-8-sig") for line in lines)) == expected  # Joined by `cat`.


@pytest.mark.parametrize("name", READERS)
def test_invalid_line_is_named_and_nothing_is_stored(site: Site, name: str) -> None:
    reader = READERS[name]
    random = Random(name)
    # In a comment, invalid bytes are harmless.
    lines = [reader.line.partition(" #")[0].format(n=number) for number in range(reader.lines)]
    text = "\n".join([f"{lines[0]}ł", *lines[1:]])
    cases = [(1, text.encode(each)) for each in ("cp1250", "utf-16-le", "utf-16-be", "utf-32")]
    for number in (1, random.randrange(2, len(lines)), len(lines)):
        damaged = lines.copy()
        damaged[number - 1] += random.choice("\0\udc00")
        cases += [(number, content) for content in saved_forms(damaged, random)]
    before = site.stored()
    for number, content in cases:
        done = site.read(reader, content)
        assert done.exit_code == 4
        assert f"{site.folder / reader.file_name}, line {number}: it is not UTF-8" in done.stderr
        assert "save it as UTF-8" in done.stderr
    assert site.stored() == before


@pytest.mark.parametrize("read", [read_token, lambda: secret("password")], ids=["token", "password"])
def test_secret_on_standard_input_follows_the_same_rule(read: Any) -> None:
    for content in saved_forms(["hasło"], Random(1)):
        with CliRunner().isolation(content):
            assert read() == "hasło"
    for content in (*saved_forms(["has\udc00o"], Random(1)), "hasło\n".encode("utf-16-le"), b"has\xb3o"):
        with CliRunner().isolation(content), pytest.raises(Rejected, match=r"<stdin>, line 1: .*save it as UTF-8"):
            read()


@pytest.mark.parametrize("predecessor", ["postgrey", "sqlgrey"])
def test_dump_of_a_database_keeps_the_bytes_of_a_sender(site: Site, predecessor: str) -> None:
    sender = "j\udcfcrgen"
    dump = {
        "postgrey": DUMP.format(sender=sender, now=site.now),
        "sqlgrey": (
            f"INSERT INTO connect VALUES('{sender}','example.net','192.0.2','box@example.org',{site.now});\n"
            f"INSERT INTO connect VALUES('{sender}','example.net','no address','box@example.org',{site.now});\n"
        ),
    }[predecessor]
    (site.folder / "dump").write_bytes(dump.encode(errors="surrogateescape"))
    done = site.run(f"greylist move-in {predecessor} {{dump}} --config {{options}}")
    assert done.exit_code == {"postgrey": 0, "sqlgrey": 12}[predecessor], done.stderr  # SQLgrey's has an invalid row.
    assert site.senders() == [f"{sender}@example.net"]


@pytest.mark.parametrize("form", ["jsonl", "csv"])
def test_export_keeps_the_bytes_of_a_sender_but_needs_a_mark_for_utf16(site: Site, form: Any) -> None:
    site.node.greylist.check(client="192.0.2.7", sender=b"j\xfcrgen@example.net", recipient="box@example.org")
    text = "".join(site.node.greylist.records.export(form))
    file = site.folder / "export"
    file.write_bytes(text.encode(errors="surrogateescape"))
    assert site.node.greylist.records.load(file, strict=True)["records"] == 1
    file.write_bytes(text.encode("utf-16-le", "replace"))
    with pytest.raises(Rejected, match=r"export, line 1: .*save it as UTF-8"):
        site.node.greylist.records.load(file)
