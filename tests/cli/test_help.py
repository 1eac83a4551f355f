"""Finding a command: the short help, the full help, suggestions, completion, and programs that extend the group."""

import re
from collections.abc import Iterator

import click
import pytest
from click.shell_completion import ShellComplete
from click.testing import CliRunner, Result

from raftcluster.cli.command_table import SECTIONS
from raftcluster.cli.common import PlainCommand
from raftcluster.cli.main import main

NAMES = [name for section in SECTIONS.values() for name in section]


def invoke(*words: str) -> Result:
    return CliRunner().invoke(main, words, prog_name="raftcluster", terminal_width=80)


def assert_exists(usage: str) -> None:
    """Check the subcommands and options of a command line, in which capitals stand for values."""
    command: click.Command = main
    for word in usage.split():
        if word.startswith("--"):
            assert any(word in each.opts for each in command.get_params(click.Context(command))), usage
        elif word.islower():
            assert isinstance(command, click.Group), usage
            assert word in command.commands, usage
            command = command.commands[word]


def all_commands(command: click.Command = main, *path: str) -> Iterator[tuple[tuple[str, ...], click.Command]]:
    yield path, command
    if isinstance(command, click.Group):
        for name, each in command.commands.items():
            yield from all_commands(each, *path, name)


@pytest.mark.slow
def test_every_command_accepts_the_short_help_option() -> None:
    for path, _ in all_commands():
        done = invoke(*path, "-h")
        assert (done.exit_code, done.stdout) == (0, invoke(*path, "--help").stdout), path


def test_every_command_takes_negative_numbers_as_values() -> None:
    for path, command in all_commands():
        assert isinstance(command, PlainCommand), path
        # click would cut such an option out of a number.
        assert not any(re.fullmatch("-[0-9.eE]", name) for each in command.params for name in each.opts), path


def parse_set(*words: str) -> dict[str, object]:
    return dict(all_commands())["config", "set"].make_context("set", list(words)).params


@pytest.mark.parametrize("number", ["-5", "-0.25", "-.5", "-1e-3", "-2E+3"])
def test_negative_number_is_a_value_in_any_position(number: str) -> None:
    for words in (
        ["bonus", number, "--reason", "-1", "--text"],
        ["--text", "--reason=-1", "bonus", number],
        ["bonus", "--reason", "-1", "--text", "--", number],
    ):
        found = parse_set(*words)
        assert [found[name] for name in ("key", "value", "reason", "text")] == ["bonus", number, "-1", True]


@pytest.mark.parametrize("option", ["--txet", "-text", "-x", "-5x", "--5", "-e5", "-5=1"])
def test_mistyped_option_never_becomes_a_value(option: str) -> None:
    for words in (["bonus", option], ["-5", option], ["bonus", option, "--reason", "-1"]):
        with pytest.raises(click.NoSuchOption):
            parse_set(*words)


def test_suggestion_repeats_the_directory_only_for_this_host() -> None:
    said = invoke("-C", "/srv/my node", "remove", "mx3").output
    assert "`raftcluster -C '/srv/my node' members remove HOST`" in said
    assert "on it: raftcluster destroy" in said


def test_help_output_fits_on_one_screen() -> None:
    lines = invoke("--help").stdout.splitlines()
    assert len(lines) <= 23
    assert max(map(len, lines)) <= 80


def test_help_lists_the_common_commands_with_valid_usage() -> None:
    rows = re.findall(r"^  (\S.*?)  ", invoke("--help").stdout, re.MULTILINE)
    usages = [usage for row in rows for usage in row.split(", ")]
    for usage in usages:
        assert_exists(usage)
    work = "init, invite, join, status, members remove, members replace, destroy --this, destroy --every, greylist"
    for wanted in work.split(", "):
        assert any(usage.startswith(wanted) for usage in usages), wanted


def test_full_help_lists_every_command_and_option() -> None:
    text = invoke("--help-all").stdout
    assert re.findall(r"^  ([a-z]+)  +[A-Z]", text, re.MULTILINE) == NAMES
    assert "--dir" in text
    assert "--version" in text


def test_help_sections_list_every_registered_command() -> None:
    assert [command.name for command in main.commands.values()] == NAMES


@pytest.mark.parametrize(
    ("guess", "advice"),
    [
        ("add", "invite HOST"),
        ("add", "inspect HOST"),
        ("remove", "members remove HOST"),
        ("leave", "members remove HOST"),
        ("leave", "destroy --this-host"),
        ("replace", "members replace OLD NEW"),
        ("list", "members list"),
        ("create", "init"),
        ("start", "serve"),
        ("teardown", "destroy --every-node"),
        ("help", "--help-all"),
    ],
)
def test_unknown_command_error_suggests_the_intended_command(guess: str, advice: str) -> None:
    done = invoke(guess, "mx3")
    assert done.exit_code == 2
    assert f"raftcluster {advice}" in done.output
    for usage in re.findall(r"(?:`|: )raftcluster (?!\[)([^`\n]*)", done.output):
        assert_exists(usage)


@pytest.mark.parametrize(
    ("words", "advice"),
    [
        ("members -C mx1", "-C DIR members ..."),
        ("members remove mx2 -Cmx1", "-C DIR members ..."),
        ("status --dir=mx1", "--dir DIR status ..."),
        ("status --nothing", ""),
    ],
)
def test_directory_option_after_the_command_is_answered_with_its_place(words: str, advice: str) -> None:
    done = invoke(*words.split())
    assert done.exit_code == 2
    assert "No such option" in done.output
    assert ("before the command" in done.output) == bool(advice)
    assert advice in done.output


def test_completion_offers_all_commands() -> None:
    shell = ShellComplete(main, {}, "raftcluster", "_RAFTCLUSTER_COMPLETE")
    assert [each.value for each in shell.get_completions([], "")] == NAMES
    assert "remove" in [each.value for each in shell.get_completions(["members"], "re")]
    shell.get_completions(["leave"], "")  # A wrong guess must not raise while the user is typing.


@pytest.fixture
def extended() -> Iterator[None]:
    main.add_command(click.Command("leave", callback=lambda: click.echo("left"), help="A product's own command."))
    yield
    del main.commands["leave"]


@pytest.mark.usefixtures("extended")
def test_application_can_add_a_cli_command() -> None:
    assert invoke("leave").stdout == "left\n"
    assert "A product's own command." in invoke("--help-all").stdout
    assert list(main.commands.copy()) == [*NAMES, "leave"]


def test_application_can_embed_the_cli_in_its_own_command_group() -> None:
    product = click.Group(commands={"cluster": main, "flat": click.Group(commands=main.commands)})
    assert CliRunner().invoke(product, ["cluster", "--help"], prog_name="gw").stdout.startswith("Usage: gw cluster ")
    assert CliRunner().invoke(product, ["flat", "completion"]).exit_code == 0
