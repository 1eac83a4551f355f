"""Argument parsing, errors and output that all commands share. No node runs."""

import json
import subprocess
import sys
from pathlib import Path

import click
import pytest
from click.testing import CliRunner

from raftcluster.cli import output
from raftcluster.cli.common import Address, Duration, json_or_text
from raftcluster.cli.config import Moment
from raftcluster.cli.main import main
from tests.support.commands import run


def leaves(group: click.Group, path: tuple[str, ...] = ()) -> list[tuple[tuple[str, ...], click.Command]]:
    found: list[tuple[tuple[str, ...], click.Command]] = []
    for name, command in group.commands.items():
        here = (*path, name)
        found += leaves(command, here) if isinstance(command, click.Group) else [(here, command)]
        if isinstance(command, click.Group) and command.invoke_without_command:
            found.append((here, command))
    return found


LEAVES = leaves(main)
WITHOUT_A_NODE = set(
    (
        "init,join,rejoin,serve,health,discover,inspect,preflight,artefact,push,setup,logs,events,restore,recover,"
        "backup verify,certs verify,certs request,certs export,certs import,web rules,web dashboard,"
        "version,completion"
    ).split(",")
)


ONE_OF: dict[tuple[str, ...], list[str]] = {
    ("config", "set"): ["1"],
    ("quarantine", "release"): ["0" * 32, "1"],
    ("quarantine", "discard"): ["0" * 32],
    ("members", "prefer"): ["mx1"],
}
"""Extra arguments for commands that require one of several alternatives."""


def arguments_of(words: tuple[str, ...], command: click.Command) -> list[str]:
    """Return a sample value for each required argument."""
    return [_sample_value(each.type) for each in command.params if each.required] + ONE_OF.get(words, [])


def _sample_value(kind: click.ParamType[object]) -> str:
    if isinstance(kind, click.Choice):
        return str(kind.choices[0])
    if isinstance(kind, Address):
        return "127.0.0.1:1"
    if isinstance(kind, click.File) or (isinstance(kind, click.Path) and kind.exists):
        return __file__
    return "1" if isinstance(kind, (Moment, click.types.IntParamType)) else "a"


@pytest.mark.slow
@pytest.mark.parametrize(
    "path", [each for each in LEAVES if " ".join(each[0]) not in WITHOUT_A_NODE], ids=lambda each: str(each)
)
def test_node_commands_exit_7_if_no_node_is_running(
    path: tuple[tuple[str, ...], click.Command], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    words, command = path
    given = ["-C", str(tmp_path), *words, *arguments_of(words, command)]
    monkeypatch.chdir(tmp_path)
    result = CliRunner().invoke(main, given, input="name\n")
    assert result.exit_code == 7, result.output
    if words == ("status",):
        assert f"{tmp_path} holds no node" in result.stdout
    else:
        assert f"raftcluster -C {tmp_path} serve" in result.stderr
    assert result.stderr.count("error: ") == 1
    assert list(tmp_path.iterdir()) == []


@pytest.mark.slow
@pytest.mark.parametrize(
    "path", [each for each in LEAVES if each[0][0] not in ("serve", "completion")], ids=lambda each: str(each)
)
def test_commands_have_a_json_option(path: tuple[tuple[str, ...], click.Command]) -> None:
    assert "--json" in [name for each in path[1].params for name in each.opts]


@pytest.mark.slow
def test_cli_exits_with_code_7_when_no_node_is_running(tmp_path: Path) -> None:
    done = subprocess.run(
        [sys.executable, "-m", "raftcluster.cli", "-C", str(tmp_path), "status", "--json"],
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 7
    assert json.loads(done.stdout)["error"]["code"] == "not-running"
    assert done.stderr.startswith("error: no node answers (")
    assert done.stderr.count("\n") == 1


def test_advice_for_a_stopped_node_names_its_directory(tmp_path: Path) -> None:
    advice = run(tmp_path, "members").stderr
    assert f"raftcluster -C {tmp_path} serve" in advice
    assert f"raftcluster -C {tmp_path} status" in advice


def test_no_command_takes_a_secret_on_the_command_line() -> None:
    names = [name for _, command in LEAVES for each in command.params for name in (*each.opts, each.name or "")]
    suspect = [name for name in names if "secret" in name or name.strip("-") == "token" or "password" in name]
    assert suspect == ["--secret-file", "secret_file"]  # It takes a path.


@pytest.mark.parametrize(("text", "seconds"), [("90", 90), ("1.5s", 1.5), ("30m", 1800), ("2h", 7200), ("1d", 86400)])
def test_duration_is_parsed_to_seconds(text: str, seconds: float) -> None:
    assert Duration().convert(text, None, None) == seconds


@pytest.mark.parametrize("text", ["", "h", "-1", "1y", "1 2h", "١"])
def test_invalid_duration_is_rejected(text: str) -> None:
    with pytest.raises(click.BadParameter):
        Duration().convert(text, None, None)


def test_address_is_parsed_to_host_and_port() -> None:
    assert Address().convert("mx1.example.org:9777", None, None) == ("mx1.example.org", 9777)
    assert Address().convert("[::1]:9777", None, None) == ("::1", 9777)


@pytest.mark.parametrize("text", ["", "mx1", ":9777", "mx1:", "mx1:x", "mx1:70000"])
def test_invalid_address_is_rejected(text: str) -> None:
    with pytest.raises(click.BadParameter):
        Address().convert(text, None, None)


@pytest.mark.parametrize(
    ("text", "value"), [("5", 5), ("true", True), ('"5"', "5"), ("[1]", [1]), ("text", "text"), ("", "")]
)
def test_value_is_parsed_as_json_if_valid_and_as_text_otherwise(text: str, value: object) -> None:
    assert json_or_text(text) == value


def test_table_cells_are_formatted_by_type() -> None:
    cells = [None, True, 1.50, 3, b"\x01\xff", {"a": 1}, [], [1, "b"], "a\x1b[2Jé"]
    assert [output.text(cell) for cell in cells] == ["-", "yes", "1.5", "3", "01ff", "a 1", "-", "1, b", "a\\x1b[2Jé"]


@pytest.mark.parametrize("is_terminal", [True, False])
def test_plain_text_tables_do_not_wrap_long_lines(
    is_terminal: bool, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    if is_terminal:
        monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
        monkeypatch.setitem(sys.modules, "rich.console", None)
    output.table(["name", "n"], [["x" * 300, 1], ["[bold]y[/bold]", 22]])
    lines = [line.split() for line in capsys.readouterr().out.splitlines()]
    assert lines == [["name", "n"], ["x" * 300, "1"], ["[bold]y[/bold]", "22"]]


def test_json_output_encodes_bytes_as_hex(capsys: pytest.CaptureFixture[str]) -> None:
    output.as_json({"pins": [b"\x01\x02"], "text": "\ud800é"})
    assert json.loads(capsys.readouterr().out) == {"pins": ["0102"], "text": "\ud800é"}


def test_version_and_completion_commands_do_not_need_a_node() -> None:
    assert "pysyncobj" in CliRunner().invoke(main, ["version"]).stdout
    for shell in ("bash", "zsh", "fish"):
        assert "_RAFTCLUSTER_COMPLETE" in CliRunner().invoke(main, ["completion", shell]).stdout


def test_table_cell_is_not_interpreted_as_markup(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    output.table(["client"], [["[bold]2001:db8:1:ab::/64"]])
    assert "[bold]2001:db8:1:ab::/64" in capsys.readouterr().out
