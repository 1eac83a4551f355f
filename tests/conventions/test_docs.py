"""The documentation agrees with the code."""

import importlib
import inspect
import re
import tomllib
from operator import attrgetter
from pathlib import Path

import click
import pytest

from docs.generators import cli_page, exit_codes_page, python_page, reference, settings_page
from docs.site import contents
from raftcluster import errors
from raftcluster.errors import RaftclusterError
from raftcluster.mail.greylist.machine.settings import NAMES
from raftcluster.mail.maillog.entry import MailLogEntry
from raftcluster.mail.maillog.settings import MailLogSettings
from tests.support import checkout
from tests.support.checkout import module_name
from tests.support.markdown_links import anchors, dead_links

FILES = checkout.files()
DOCS = [path for path in FILES if path.suffix == ".md"]


def test_generated_reference_pages_are_up_to_date() -> None:
    pages = reference.committed_pages()
    assert {file: file.read_text() for file in pages} == pages, "run: ./run docs"


def test_error_codes_are_unique() -> None:
    codes = [each.code for each in exit_codes_page.kinds()]
    assert len(codes) == len(set(codes))
    assert codes.count("unavailable") == 1


@pytest.mark.parametrize("error", [errors.Damaged, errors.OtherCluster, errors.Removed, errors.NotRunning], ids=str)
def test_errors_that_scripts_check_for_have_unique_exit_codes(error: type[RaftclusterError]) -> None:
    assert [each for each in exit_codes_page.kinds() if each.exit_code == error.exit_code] == [error]


def test_cli_option_shared_by_several_commands_is_documented_once() -> None:
    meanings = {"a": "Usual.", "b": "Usual.", "c": "Usual.", "d": "Other.", "e": "Other."}
    commands = [click.Command(name, params=[click.Option(["--x"], help=text)]) for name, text in meanings.items()]
    page = cli_page.page(click.Group(commands=commands))
    assert (page.count("`[--x]`"), page.count("Usual."), page.count("Other.")) == (3, 1, 2)


def test_cli_reference_lists_the_commands_that_have_no_json_option() -> None:
    main = importlib.import_module("raftcluster.cli.main").main
    commands = [context.command for context, _ in cli_page.commands(main, "raftcluster")]
    leaves = [each for each in commands if not isinstance(each, click.Group)]
    without = [f"`{each.name}`" for each in leaves if not any("--json" in param.opts for param in each.params)]
    assert f"All commands but {' and '.join(without)} have `--json`" in cli_page.HEADER


def test_every_mail_log_field_is_documented() -> None:
    for kind in (MailLogEntry, MailLogSettings):
        meanings = settings_page.meanings(kind)
        assert list(meanings) == list(inspect.get_annotations(kind))
        assert all(meanings.values())


@pytest.mark.slow
def test_python_api_is_documented_with_correct_argument_names() -> None:
    assert list(python_page.undocumented()) == []
    assert list(python_page.unknown_arguments()) == []


@pytest.mark.parametrize("package", ["", "objects.", "testing.", "backup.", "extension.", "types."])
def test_every_exported_name_is_in_the_python_reference(package: str) -> None:
    exported = importlib.import_module(f"raftcluster.{package}".rstrip(".")).__all__
    assert {package + name for name in exported} - {"backup", *python_page.names()} == set()


def test_every_greylist_setting_is_documented() -> None:
    assert list(settings_page.meanings()) == list(NAMES)
    assert all(settings_page.meanings().values())


def test_every_command_and_option_has_help_text() -> None:
    main = importlib.import_module("raftcluster.cli.main").main
    silent = [path for context, path in cli_page.commands(main, "raftcluster") if not context.command.help]
    for context, path in cli_page.commands(main, "raftcluster"):
        options = [each for each in context.command.params if isinstance(each, click.Option)]
        silent += [f"{path} {each.opts[0]}" for each in options if not each.help]
    assert silent == []


def test_command_summaries_fit_on_one_line_in_help_output() -> None:
    main = importlib.import_module("raftcluster.cli.main").main
    summaries = [
        context.command.get_short_help_str(62) for context, _ in list(cli_page.commands(main, "raftcluster"))[1:]
    ]
    assert [each for each in summaries if each.endswith("...")] == []


@pytest.mark.parametrize("document", DOCS, ids=str)
def test_commands_mentioned_in_the_docs_exist(document: str) -> None:
    main = importlib.import_module("raftcluster.cli.main").main
    known = {path for _, path in cli_page.commands(main, "raftcluster")}
    text = (checkout.ROOT / document).read_text()
    blocks = "\n".join(re.findall(r"^```\w*\n(.*?)^```", text, re.MULTILINE | re.DOTALL))
    shown = re.findall(r"^(?:[\w.]+[$#] )?(raftcluster(?: [a-z][a-z-]*)*)", blocks, re.MULTILINE)
    shown += re.findall(r"`(raftcluster(?: [a-z][a-z-]*)+)", text)
    assert [words for words in shown if not _names_command(words, known)] == []


def test_docs_have_no_broken_links_or_anchors() -> None:
    """A reader of the repository has only the tracked files. The site and the package add the generated pages."""
    tracked = {page: (checkout.ROOT / page).read_text() for page in DOCS}
    assert dead_links(tracked, FILES) == []
    generated = {file.relative_to(checkout.ROOT): text for file, text in reference.built_pages().items()}
    built = {page: contents.markdown(page) for page in DOCS} | generated
    assert dead_links(built, [*FILES, *generated]) == []


def test_package_description_has_no_relative_links() -> None:
    description = tomllib.loads((checkout.ROOT / "pyproject.toml").read_text())["project"]["readme"]["text"]
    assert dead_links({Path("METADATA"): description}, []) == []


def test_link_checker_detects_broken_links() -> None:
    links = ["b.md#title", "#top", "..", '../c.py "title"', "https://example.org/"]
    dead = ["c.md", "b.md#top", "#title", "b.md#comment", "../c.py#top", "../../c.py", "/c.py"]
    pages = {
        Path("docs/a.md"): "# Top\n" + " ".join(f"[words]({link})" for link in [*links, *dead]),
        Path("docs/b.md"): "# Title\n```\n# comment\nhandlers[0](request)\n```\n",
    }
    assert dead_links(pages, [*pages, Path("c.py")]) == [f"docs/a.md: {link}" for link in dead]


def test_headings_are_converted_to_anchors() -> None:
    assert anchors("# A\n\n## Changes: who, when\n## `raftcluster init`\n") == {
        "a",
        "changes-who-when",
        "raftcluster-init",
    }


def test_duplicate_headings_get_numbered_anchors() -> None:
    assert anchors("# Limits\n## Limits\n## `limits`\n") == {"limits", "limits-1", "limits-2"}


def test_scripts_and_modules_used_by_the_run_script_exist() -> None:
    """`./run` names scripts and modules; none of them may be missing."""
    script = (checkout.ROOT / "run").read_text()
    modules = set(re.findall(r"(?:-m|program \w+) ((?:tests|benchmarks)[\w.]*)", script))
    stems = {name.replace(".", "/") for name in modules}
    paths = {f"{stem}/__main__.py" if (checkout.ROOT / stem).is_dir() else f"{stem}.py" for stem in stems}
    paths |= set(re.findall(r"(?:in_venv|sh) ((?:examples|tests)/[\w/.]+)", script))
    assert len(paths) >= 4
    assert sorted(paths - {str(path) for path in checkout.files()}) == []


def test_run_script_help_lists_every_subcommand() -> None:
    script = (checkout.ROOT / "run").read_text()
    verbs = set(re.findall(r"^    ([a-z]+)[a-z |-]*\)", script, re.MULTILINE))
    assert len(verbs) >= 10
    assert verbs - {"help", "prepare"} == _listed_verbs()


def test_guides_use_only_the_verbs_that_the_help_lists() -> None:
    for page in DOCS:
        used = set(re.findall(r"\./run ([a-z][\w-]*)", (checkout.ROOT / page).read_text()))
        assert used <= {"help", *_listed_verbs()}, page


def _listed_verbs() -> set[str]:
    return set(re.findall(r"^  ([a-z]+) ", (checkout.ROOT / "run").read_text(), re.MULTILINE))


def _names_command(words: str, known: set[str]) -> bool:
    """Whether `words` are a command of `known`, or one that has no subcommands, and its arguments."""
    parts = words.split()
    prefixes = (" ".join(parts[:length]) for length in range(len(parts), 0, -1))
    longest = next(prefix for prefix in prefixes if prefix in known)
    return longest == words or not any(other.startswith(f"{longest} ") for other in known)


def test_docs_check_detects_a_nonexistent_command() -> None:
    known = {"raftcluster", "raftcluster members", "raftcluster members add"}
    assert all(_names_command(words, known) for words in [*known, "raftcluster members add mx"])
    assert not _names_command("raftcluster member add", known)
    assert not _names_command("raftcluster members frob", known)


def test_functions_mentioned_in_the_architecture_guide_exist() -> None:
    rows = [
        line.split("|")[1:3] for line in (checkout.ROOT / "docs/contributing/architecture.md").read_text().splitlines()
    ]
    file, missing, seen = "", [], set()
    for row in rows:
        if len(row) == 2 and (found := re.match(r" `([\w/]+\.py)` $", row[0]) or (row[0] == " " and file)):
            file = found if isinstance(found, str) else found[1]
            for name in re.findall(r"`([\w.]+)`", row[1]):
                seen.add(file)
                try:
                    attrgetter(name)(importlib.import_module(module_name(file)))
                except AttributeError:
                    missing.append(f"{file}: {name}")
    assert missing == []
    assert seen


def test_every_requirement_names_a_test_that_exists() -> None:
    page = (checkout.ROOT / "tests/REQUIREMENTS.md").read_text()
    cells = [line.split("|")[3] for line in page.splitlines() if re.match(r"\| (?!Requirement )", line)]
    assert cells
    for cell in cells:
        paths = re.findall(r"`(.+?)`", cell)
        assert paths
        assert [path for path in paths if not (checkout.ROOT / "tests" / path).exists()] == []


@pytest.mark.slow
def test_manual_pages_referenced_in_code_exist() -> None:
    sources = "".join(checkout.sources(*checkout.LIBRARY, "examples", "benchmarks").values())
    named = set(re.findall(r"docs/[\w/-]+\.md", sources))
    assert sorted(named - set(map(str, DOCS))) == []
    sections = re.findall(r'"([^"\n]+)" in (docs/[\w/-]+\.md)', sources)
    assert sections
    assert [(title, page) for title, page in sections if f"# {title}\n" not in (checkout.ROOT / page).read_text()] == []


def test_only_the_page_on_upgrading_describes_early_releases() -> None:
    release = re.compile(r"(release|version|raftcluster|runs?)\s+0\.\d\b(?! ?s\b)", re.IGNORECASE)
    pages = [page for page in DOCS if page.parts[0] == "docs" and page.name != "upgrade.md"]
    assert [page.name for page in pages if release.search((checkout.ROOT / page).read_text())] == []
