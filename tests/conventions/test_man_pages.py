"""Each command has a whole man page, and groff prints what the command's help says."""

import re
import subprocess
from datetime import date

import click
import pytest

from docs.generators import cli_page, man_pages
from raftcluster.cli.main import main

DAY = date(2026, 1, 1)


@pytest.fixture(scope="module")
def pages() -> dict[str, str]:
    return man_pages.pages(main, DAY)


def printed(roff: str) -> str:
    """Return the pages as plain text, 80 columns wide. Any warning of groff fails the test."""
    words = ["groff", "-man", "-ww", "-Tutf8", "-P-cbou", "-rLL=78n"]
    done = subprocess.run(words, input=roff, capture_output=True, encoding="utf-8", check=True)
    assert done.stderr == ""
    return done.stdout


def test_every_command_has_a_man_page_with_the_standard_sections(pages: dict[str, str]) -> None:
    assert list(pages) == [f"{path.replace(' ', '-')}.1" for _, path in cli_page.commands(main, "raftcluster")]
    usual = ["NAME", "SYNOPSIS", "DESCRIPTION", "OPTIONS", "SEE ALSO"]
    for name, text in pages.items():
        sections = re.findall(r'^\.SH "?([A-Z ]+)', text, re.MULTILINE)
        assert [each for each in sections if each in usual] == usual, name


@pytest.mark.slow
def test_every_man_page_is_cross_referenced(pages: dict[str, str]) -> None:
    references = re.findall(r"(raftcluster[\w-]*)\(1\)", printed("".join(pages.values())))
    assert {f"{name}.1" for name in references} == set(pages)


@pytest.mark.slow  # It needs groff.
def test_man_page_matches_the_command_help(pages: dict[str, str]) -> None:
    command = main.commands["serve"]
    text = " ".join(printed(pages["raftcluster-serve.1"]).split())
    assert "SYNOPSIS raftcluster serve [OPTIONS] DESCRIPTION" in text
    assert " ".join(command.help.replace("`", "").split()) in text
    options = [each for each in command.params if isinstance(each, click.Option) and not each.hidden]
    assert [each.opts for each in options if each.opts[0] not in text] == []


@pytest.mark.slow  # It needs groff.
def test_roff_special_characters_are_escaped() -> None:
    lines = [".so /etc/hostname", "'<>' a\\nb --x ^~ `y` ü"]
    command = click.Command("raftcluster", help="Do it.\n\n\b\n" + "\n".join(lines))
    [page] = man_pages.pages(command, DAY).values()
    shown = [line.strip() for line in printed(page).splitlines()]
    assert "raftcluster - do it" in shown
    assert [line for line in lines if line not in shown] == []
