"""Parsing environment variables: booleans, and the trailing comments that systemd leaves in values."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import click
import pytest

import raftcluster
from raftcluster import native
from raftcluster.cli.main import main
from raftcluster.cli.serve import _wants_firewall, serve
from raftcluster.cli.variables import find_mistakes
from raftcluster.internal.system.variables import without_comment
from raftcluster.mail.greylist.dns.nameservers import Nameservers
from tests.support.helpers import free_ports
from tests.support.served import program, retried, started

pytestmark = pytest.mark.usefixtures("real_nodes")

YES = ["yes", "true", "on", "1", "y", "t", "YES", " On "]
NO = ["no", "false", "off", "0", "n", "f", "No", " OFF "]
FLAGS = [str(each.name) for each in serve.params if isinstance(each, click.Option) and each.is_flag]
COMMENTS = ["  # checked", "\t#checked", "# checked", " # see /etc/motd, and #2"]
"""systemd turns `"value" # checked` into the third form."""
VALUES = {
    "app": "/opt/shop/limits.py:Limits",
    "policy": "unix:/run/raftcluster/policy",
    "deadline": "1m 30s",
    "workers": "/run/raftcluster/workers",
    "workers_group": "shop",
    "read_group": "nagios",
    "change_group": "postmaster",
    "web": "[::1]:9778",
    "files": "/srv/shared tables",
    "quarantine": "127.0.0.1:9779",
    "release": "127.0.0.1:10026",
    "quarantine_size": "2G",
    "peers": "mx1, mx2",
    "observers": "mx3",
    "secret_file": "/etc/raftcluster.secret",
    "node": "mx1",
    "marks": "/srv/marks",
    "listen": "127.0.0.1:9777",
    "advertise": "mx1:9777",
    "nameservers": "127.0.0.1 ::1",
    "log_level": "debug",
    **dict.fromkeys(FLAGS, "yes"),
}


@contextmanager
def parsed(*arguments: str, directory: Path | None = None, **variables: str) -> Iterator[dict[str, Any]]:
    """Yield the parameters of `serve` while its context is the current one. No node is started."""
    with pytest.MonkeyPatch.context() as patch:
        for name, value in variables.items():
            patch.setenv(f"RAFTCLUSTER_{name.upper()}", value)
        with serve.make_context("serve", list(arguments), obj=directory) as context:
            yield context.params


def parameters(*arguments: str, **variables: Any) -> dict[str, Any]:
    with parsed(*arguments, **variables) as params:
        return params


def wants_firewall(*arguments: str, **variables: Any) -> bool | None:
    with parsed(*arguments, **variables) as params:
        return _wants_firewall(params["firewall"], params["no_firewall"])


def cluster_name(directory: Path, *arguments: str, **variables: str) -> str | None:
    with parsed(*arguments, directory=directory, **variables) as params:
        return params["name"]


@pytest.mark.parametrize("word", YES + NO)
def test_all_boolean_variables_accept_the_same_values(word: str, monkeypatch: pytest.MonkeyPatch) -> None:
    is_on = word in YES
    params = parameters(**dict.fromkeys(FLAGS, word))
    assert {flag: params[flag] for flag in FLAGS} == dict.fromkeys(FLAGS, is_on)
    assert wants_firewall(firewall=word) is is_on
    assert wants_firewall(no_firewall=word) is not is_on
    monkeypatch.setenv(native.VARIABLE, word)
    assert native.is_turned_off() is not is_on


@pytest.mark.parametrize("flag", FLAGS)
def test_invalid_boolean_error_lists_the_valid_values(flag: str) -> None:
    with pytest.raises(click.BadParameter, match=f"RAFTCLUSTER_{flag.upper()}='disabled' .* write yes or no"):
        parameters(**{flag: "disabled"})


def test_firewall_flags_override_environment_variables() -> None:
    assert wants_firewall() is None
    assert wants_firewall(firewall="", no_firewall=" ") is None
    assert wants_firewall("--firewall", firewall="no", no_firewall="yes") is True
    assert wants_firewall("--no-firewall", firewall="yes", no_firewall="no") is False


def test_firewall_and_no_firewall_options_are_mutually_exclusive() -> None:
    assert wants_firewall(firewall="0", no_firewall="1") is False
    assert wants_firewall(firewall="0", no_firewall="0") is None  # Earlier releases have started with this.
    with pytest.raises(click.UsageError, match="give --firewall"):
        wants_firewall(firewall="1", no_firewall="1")
    with pytest.raises(click.UsageError, match="give --firewall"):
        wants_firewall("--firewall", "--no-firewall")


@pytest.mark.parametrize(
    ("variables", "finding"),
    [
        ({"FIREWALL": "0", "NO_FIREWALL": "no # why"}, "both say no"),
        ({"EXTENSION": "disabled"}, "RAFTCLUSTER_EXTENSION is ignored: write yes or no"),
        ({"ALARM_COMMAND": 'mail -s "$ALARM_SUMMARY" root# on call'}, "seems to end in a comment"),
        ({"FIREWALL": "0", "NO_FIREWALL": "1", "EXTENSION": "off # to debug"}, ""),
        ({"ALARM_COMMAND": "mail root # on call# 2"}, ""),
        ({"ALARM_COMMAND": "sed s#a#b# | mail -s 'C# 1' -a \"C# 2\" root"}, ""),
        ({"ALARM_COMMAND": "echo $# words"}, ""),
    ],
)
def test_environment_variable_that_has_no_effect_is_reported(variables: dict[str, str], finding: str) -> None:
    environment = {f"RAFTCLUSTER_{name}": value for name, value in variables.items()}
    findings = find_mistakes(environment, [str(each.name) for each in serve.params])
    assert [finding in each for each in findings] == ([True] if finding else [])


@pytest.mark.parametrize("comment", COMMENTS)
def test_trailing_comment_in_a_variable_is_ignored(
    comment: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert {each.name for each in serve.params} == {*VALUES, "name", "alarm_command"}
    assert parameters(**{name: value + comment for name, value in VALUES.items()}) == parameters(**VALUES)
    assert cluster_name(tmp_path / "node", name=f"mail{comment}") == "mail"
    monkeypatch.setenv("RAFTCLUSTER_DIR", f"/srv/node{comment}")
    monkeypatch.setenv("RAFTCLUSTER_NAMESERVERS", f"none{comment}")
    monkeypatch.setenv("RAFTCLUSTER_EXTENSION", f"off{comment}")
    assert main.make_context("raftcluster", ["version"]).params["directory"] == Path("/srv/node")
    assert Nameservers.of(None) is None
    assert native.is_turned_off()


@pytest.mark.parametrize("form", ['"{}"', "'{}'", "{} ", "{}\r", ' "{}"  # checked'])
def test_quotes_and_spaces_of_a_verbatim_file_are_ignored(form: str, tmp_path: Path) -> None:
    assert parameters(**{name: form.format(value) for name, value in VALUES.items()}) == parameters(**VALUES)
    assert cluster_name(tmp_path / "node", name=form.format("mail")) == "mail"


def test_variable_containing_only_a_comment_is_treated_as_unset() -> None:
    assert parameters(**dict.fromkeys(VALUES, "# later")) == parameters(nameservers="")


@pytest.mark.parametrize("options", ["--web --keep-vote  # checked", "--web --keep-vote# checked"])
def test_trailing_comment_in_an_environment_variable_is_ignored(options: str) -> None:
    assert parameters(*options.split(), options=options) == parameters("--web", "--keep-vote")


def test_hash_sign_in_an_option_is_not_treated_as_a_comment(tmp_path: Path) -> None:
    command = 'mail -s "alarm # 1" root # on call'
    assert parameters(alarm_command=command)["alarm_command"] == command
    assert parameters("--alarm-command", command, options=f"--alarm-command '{command}'")["alarm_command"] == command
    assert cluster_name(tmp_path, "--name", "mail # 2") == "mail # 2"
    assert cluster_name(tmp_path, name="mail#2") == "mail#2"


@pytest.mark.parametrize(("value", "name"), [("'mail  # 1'", "mail  # 1"), ("""'"mail"'""", '"mail"')])
def test_quotes_keep_a_hash_sign_or_other_quotes(tmp_path: Path, value: str, name: str) -> None:
    assert cluster_name(tmp_path, name=value) == name


def test_value_does_not_depend_on_which_files_exist(tmp_path: Path) -> None:
    (tmp_path / "node  # checked").mkdir()
    assert without_comment(f"{tmp_path}/node  # checked") == f"{tmp_path}/node"


@pytest.mark.slow
def test_serve_ignores_trailing_comments_in_environment_variables(tmp_path: Path) -> None:
    (port,) = free_ports(1)
    (tmp_path / "secret").write_text(bytes(range(32)).hex())
    variables = {
        "RAFTCLUSTER_NAME": "jobs  # checked",
        "RAFTCLUSTER_PEERS": f"app1=127.0.0.1:{port}  # the first host",
        "RAFTCLUSTER_SECRET_FILE": f"{tmp_path}/secret# from the vault",
        "RAFTCLUSTER_NO_MAIL": "yes # only the library",
        "RAFTCLUSTER_FIREWALL": "no",
    }
    child = started("app1", [*program(), "-C", str(tmp_path / "app1"), "serve"], tmp_path / "log", **variables)
    try:
        status = retried(raftcluster.Client(tmp_path / "app1/control.sock").status, "the status")
    finally:
        child.kill()
    assert status["cluster"] == "jobs"
    assert status["mail"] is False
