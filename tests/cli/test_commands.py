"""The output and exit codes of the commands, against a control socket."""

import errno
import io
import json
import os
import re
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from hashlib import sha256
from io import BytesIO
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result

from raftcluster.cli.main import main
from raftcluster.cli.records import AUDIT_COLUMNS
from raftcluster.codec import unpack
from raftcluster.errors import OutcomeUnknown, StorageFull, Unavailable
from raftcluster.mail.quarantine.envelope import Envelope, Recipient
from raftcluster.membership.joining.creation import init
from raftcluster.membership.state.tables import ClusterView
from raftcluster.server.control_server import ControlServer
from tests.support.local_node import LocalNode

pytestmark = pytest.mark.usefixtures("real_nodes")

Run = Callable[..., Result]


@pytest.fixture
def node() -> LocalNode:
    return LocalNode()


@pytest.fixture
def run(node: LocalNode, tmp_path: Path) -> Iterator[Run]:
    server = ControlServer(node, tmp_path / "control.sock")
    server.start()

    def invoke(*arguments: str, given: str | io.BytesIO = "") -> Result:
        return CliRunner().invoke(main, ["-C", str(tmp_path), *arguments], input=given)

    yield invoke
    node.held.set()
    server.close()


@pytest.fixture
def initialized_node(node: LocalNode, tmp_path: Path) -> LocalNode:
    """The node, after it has applied the genesis command that `init` writes."""
    made = tmp_path / "made"
    init(made, "mx1", ("127.0.0.1", 9777), ("127.0.0.1", 9777), "raftcluster/0.1", cluster="mail")
    genesis = unpack((made / "genesis").read_bytes())
    node.host.propose("cluster", genesis)
    node.id = node.host.id = node.members.list()[0].node_id
    return node


def value(result: Result) -> Any:
    assert result.exit_code == 0, result.output
    return json.loads(result.stdout)


def test_status_shows_a_summary_and_a_row_per_member(run: Run) -> None:
    assert "below a minute" in run("greylist", "settings", "delay=5").stderr
    shown = run("status").stdout
    assert "alarms clock" in shown
    assert "below a minute" in shown
    assert "1.2 ms" in shown
    assert "inet:127.0.0.1:1" in shown
    assert [line.split()[:2] for line in shown.splitlines() if line.startswith("mx")] == [
        ["mx1", "leader"],
        ["mx2", "voter"],
    ]
    assert value(run("status", "--json"))["id"] == "node-1"


def test_config_history_can_be_listed_diffed_and_rolled_back(run: Run, node: LocalNode) -> None:
    run("config", "set", "mail/limit", "5", "--reason", "first")
    node.host.now += 3_600_000
    run("config", "set", "mail/limit", "7")
    run("config", "set", "mail/text", "x")
    then = datetime.fromtimestamp(node.host.now / 1000 - 60, UTC).isoformat()
    assert [(e["revision"], e["key"]) for e in value(run("config", "log", "--json"))] == [
        (3, "mail/text"),
        (2, "mail/limit"),
        (1, "mail/limit"),
    ]
    assert "first" in run("config", "log", "mail/limit", "--limit", "2").stdout
    for moment in ("1", then):
        assert {key: e["value"] for key, e in value(run("config", "at", moment, "--json")).items()} == {"mail/limit": 5}
    assert value(run("config", "at", "2000-01-01", "--json")) == {}
    shown = run("config", "diff", "1").stdout
    assert "mail/limit  5        7" in shown
    assert "mail/text   (unset)" in shown
    said = run("config", "rollback", then, "--reason", "too much").stdout
    assert said == "rolled back, revision 4\n  mail/limit = 5\n  mail/text = (unset)\n"
    assert run("config", "get", "mail/limit").stdout == "5\n"
    assert "nothing has changed" in run("config", "rollback", "1").stdout
    mistyped = run("config", "rollback", "1", "--prefix", "mial/")
    assert (mistyped.exit_code, mistyped.stdout) == (4, "")
    assert "no key is or lies below mial/" in mistyped.stderr
    assert run("config", "at", "once").exit_code == 2


def test_per_node_config_values_can_be_set_and_deleted(run: Run) -> None:
    run("config", "set", "mail/limit", "5")
    run("config", "set", "mail/limit", "7", "--node", "mx2")
    assert run("config", "get", "mail/limit").stdout == "5\n"
    assert run("config", "get", "mail/limit", "--node", "mx2").stdout == "7\n"
    assert value(run("config", "get", "mail/limit", "--cluster", "--json"))["revision"] == 1
    assert run("config", "delete", "mail/limit", "--node", "mx2").exit_code == 0
    assert run("config", "get", "mail/limit", "--node", "mx2").stdout == "5\n"
    refused = run("config", "set", "local/ui/theme", "dark")
    assert refused.exit_code == 4
    assert "belongs to one node" in refused.stderr
    assert run("config", "set", "local/ui/theme", "dark", "--local").exit_code == 0
    assert run("config", "get", "local/ui/theme").stdout == "dark\n"
    assert run("config", "keys", "local/").stdout == "local/ui/theme\n"
    assert run("config", "delete", "local/ui/theme", "--local").exit_code == 0
    assert run("config", "get", "local/ui/theme").exit_code == 1


def test_config_keys_can_be_set_read_listed_and_deleted(run: Run) -> None:
    assert "revision 1" in run("config", "set", "mail/limit", "5", "--reason", "holiday wave").stdout
    assert run("config", "get", "mail/limit").stdout == "5\n"
    assert value(run("config", "set", "mail/text", "5", "--text", "--json")) == {"key": "mail/text", "revision": 2}
    assert value(run("config", "get", "mail/text", "--json"))["value"] == "5"
    assert run("config", "keys").stdout == "mail/limit\nmail/text\n"
    assert run("config", "delete", "mail/text").exit_code == 0
    history = value(run("config", "history", "mail/limit", "--json"))
    assert [(each["revision"], each["reason"]) for each in history] == [(1, "holiday wave")]
    assert history[0]["author"]
    assert "holiday wave" in run("config", "history", "mail/limit").stdout


def test_config_set_stores_a_negative_number_and_no_mistyped_option(run: Run) -> None:
    assert run("config", "set", "antispam/bonus", "-5").exit_code == 0
    assert run("config", "set", "antispam/bonus", "--txet").exit_code == 2
    assert json.loads(run("config", "get", "antispam/bonus", "--json").stdout)["value"] == -5


def test_advice_repeats_the_directory(run: Run, initialized_node: LocalNode) -> None:
    done = run("members", "remove", "nobody", "--json")
    remedy = json.loads(done.stdout)["error"]["remedy"]
    assert re.fullmatch(r"see `raftcluster -C /\S+ members`", remedy)
    assert remedy in done.stderr


def test_config_get_of_an_unset_key_exits_1(run: Run) -> None:
    result = run("config", "get", "no/such")
    assert (result.exit_code, result.stderr) == (1, "error: no/such is not set\n")


def test_revision_mismatch_exits_with_code_4(run: Run) -> None:
    run("config", "set", "a", "1")
    result = run("config", "set", "a", "2", "--expect-revision", "0", "--json")
    assert result.exit_code == 4
    assert json.loads(result.stdout)["error"]["code"] == "revision-mismatch"
    assert result.stderr.startswith("error: ")


def test_greylist_settings_can_be_viewed_and_changed(run: Run) -> None:
    assert value(run("greylist", "settings", "--json"))["delay"] == 180
    for shown in (run("greylist", "settings").stdout, run("greylist", "settings", "dealy=5").stderr):
        assert {"ack", "lab", "window"} & set(re.findall(r"\w+", shown)) == {"window"}
    assert "240" in run("greylist", "settings", "delay=240", "text=Wait %s s", "--reason", "slow").stdout
    refused = run("greylist", "settings", "window=100")
    assert refused.exit_code == 4
    assert "240" in refused.stderr
    assert "100" in refused.stderr
    assert run("greylist", "settings", "delay").exit_code == 2
    for word, shared in (("off", False), ("on", True)):
        assert value(run("greylist", "settings", f"replicate={word}", "--json"))["replicate"] is shared


@pytest.mark.parametrize("off", [(), ("exempt_roles",), ("exempt_providers",), ("exempt_roles", "exempt_providers")])
def test_listing_exemptions_reports_which_ones_are_disabled(run: Run, off: tuple[str, ...]) -> None:
    before = value(run("greylist", "exemptions", "show", "--json"))
    assert run("greylist", "settings", *(f"{name}=off" for name in off)).exit_code == 0
    shown = run("greylist", "exemptions", "show")
    assert shown.exit_code == 0
    assert "postmaster" in shown.stdout
    assert "amazonses.com" in shown.stdout
    assert tuple(re.findall(r"not exempt, because the setting (\w+) is off", shown.stderr)) == off
    assert value(run("greylist", "exemptions", "show", "--json")) == before


def test_greylist_explain_shows_the_reply_text(run: Run, node: LocalNode) -> None:
    shown = run("greylist", "explain", "192.0.2.7", "a@example.net", "b@example.org").stdout
    verdict = node.greylist.check(client="192.0.2.7", sender="a@example.net", recipient="b@example.org")
    assert verdict.text in shown
    assert not re.search("^(key|cluster time|settings revision)", shown, re.MULTILINE)
    assert node.greylist.explain("192.0.2.7", "a@example.net", "b@example.org")["reply"]


def test_explain_suggests_the_name_option_when_it_is_omitted(run: Run) -> None:
    explain = ("greylist", "explain", "192.0.2.7", "a@example.net", "b@example.org")
    assert "--name" in run(*explain).stderr
    assert not run(*explain, "--name", "mx.example.net").stderr


def test_greylist_export_to_stdout_can_be_imported(run: Run, node: LocalNode, tmp_path: Path) -> None:
    node.greylist.check(client="192.0.2.7", sender="a@example.net", recipient="b@example.org")
    file = tmp_path / "piped"
    file.write_text(run("greylist", "export", "-").stdout)
    assert value(run("greylist", "import", str(file), "--strict", "--json"))["records"] == 1
    assert not Path("-").exists()


def test_greylist_commands_report_a_recorded_delivery_attempt(run: Run, node: LocalNode) -> None:
    node.greylist.check(client="192.0.2.7", sender="a@example.net", recipient="b@example.org")
    explained = value(run("greylist", "explain", "192.0.2.7", "a@example.net", "b@example.org", "--json"))
    assert explained["key"]
    assert run("greylist", "explain", "192.0.2.7", "<>", "b@example.org").exit_code == 0
    assert value(run("greylist", "stats", "--json"))["records"] == 1
    assert "records" in run("greylist", "stats").stdout


@pytest.mark.slow
def test_list_finds_the_same_triplets_whether_many_or_few_match(run: Run, node: LocalNode) -> None:
    for number in range(1_500):
        recipient = "rare@example.com" if number % 50 == 0 else "b@example.org"
        node.greylist.check(client=f"91.{number // 250}.{number % 250}.7", sender="a@example.net", recipient=recipient)
    everything = run("greylist", "list", "--json").stdout.splitlines()
    assert len(everything) == 1_500
    for domain in ("example.com", "example.org", "example.edu"):
        found = run("greylist", "list", "--json", "--recipient-domain", domain).stdout.splitlines()
        assert found == [line for line in everything if json.loads(line)["recipient"].endswith(domain)]


def test_cli_exports_and_imports_greylist_records(run: Run, node: LocalNode, tmp_path: Path) -> None:
    for number in range(3):
        node.greylist.check(client=f"192.0.{number}.7", sender=f"s{number}x@example.net", recipient="b@example.org")
    node.host.now += 1
    rows = [json.loads(line) for line in run("greylist", "list", "--json").stdout.splitlines()]
    assert sorted(row["network"] for row in rows) == ["192.0.0.0/24", "192.0.1.0/24", "192.0.2.0/24"]
    assert "s1x@example.net" in run("greylist", "list", "--client", "192.0.1.0/24").stdout
    assert len(run("greylist", "list", "--limit", "2", "--json").stdout.splitlines()) == 2
    for form in ("jsonl", "csv"):
        assert "3 triplets were written" in run("greylist", "export", str(tmp_path / form), "--format", form).stdout
        found = value(run("greylist", "import", str(tmp_path / form), "--json"))
        assert found == {"records": 3, "joined": 3, "expired": 0, "forgotten": 0}
    forgotten = value(run("greylist", "forget", "--client", "192.0.0.0/16", "--reason", "a try", "--json"))
    assert forgotten == {"forgotten": 3, "named": "client 192.0.0.0/16"}
    assert value(run("greylist", "import", str(tmp_path / "csv"), "--json"))["forgotten"] == 3
    assert "example" not in run("greylist", "list").stdout
    cut = tmp_path / "cut"
    cut.write_text("".join((tmp_path / "csv").read_text().splitlines(keepends=True)[:-1]))
    taken = run("greylist", "import", str(cut))
    assert taken.exit_code == 12
    assert "only its 3 intact records were imported: line 6: the last line is missing" in taken.stderr
    refused = run("greylist", "import", "--strict", str(cut))
    assert refused.exit_code == 4
    assert "line 6: the last line is missing" in refused.stderr
    assert run("greylist", "forget").exit_code == 4
    assert run("greylist", "export", str(cut)).exit_code != 0, "no file is overwritten"


def test_failed_greylist_export_keeps_an_existing_file(
    run: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Without a free descriptor, `open` fails before it checks whether the file exists."""
    mine, real = tmp_path / "mine", os.open
    mine.write_text("dear")

    def refuse(path: Any, *how: Any, **more: Any) -> int:
        if path == mine or path == str(mine):
            raise OSError(errno.EMFILE, os.strerror(errno.EMFILE))
        return real(path, *how, **more)

    monkeypatch.setattr(os, "open", refuse)
    refused = run("greylist", "export", str(mine))
    assert refused.exit_code == 4
    assert "Too many open files" in refused.stderr
    assert mine.read_text() == "dear"
    monkeypatch.undo()
    refused = run("greylist", "export", str(tmp_path / "absent" / "file"))
    assert refused.exit_code == 4
    assert "No such file" in refused.stderr


def test_leases_command_lists_held_leases(run: Run, node: LocalNode) -> None:
    assert value(run("lease", "list", "--json")) == []
    with node.lease("nightly-scan"):
        (row,) = value(run("lease", "list", "--json"))
        assert (row["name"], row["token"], row["released"]) == ("nightly-scan", 1, False)
        assert "nightly-scan" in run("lease", "list").stdout


def test_quarantined_mail_can_be_inspected_released_and_discarded(run: Run, node: LocalNode) -> None:
    message = b"To: spoofed@example.com\r\n\r\nhello\r\n"
    delivered: list[bytes] = []

    def deliver(envelope: Envelope, to: Recipient, body: bytes, left: Callable[[], float]) -> str:
        delivered.append(to.address)
        return "250 taken"

    node.quarantine.attach(b"k" * 32, lambda _: BytesIO(message), deliver)
    envelope = Envelope("a@example.net")
    for recipient in ("box@example.test", b"latin\xe9@example.test"):
        envelope.rcpt(recipient)
    digest = sha256(message).digest()
    message_id = node.quarantine.new_id()  # A program that uses it as the reference still keeps the message itself.
    node.quarantine.capture(
        envelope, digest=digest, size=len(message), reference=message_id, reason="virus", id=message_id
    )
    (row,) = value(run("quarantine", "list", "--json"))
    assert (row["id"], row["first"], row["recipients"]) == (message_id, "box@example.test", 2)
    assert "0 of 2" in run("quarantine", "list").stdout
    shown = value(run("quarantine", "show", message_id, "--json"))
    assert shown["digest"] == digest.hex()
    assert shown["recipients"][1]["address"] == "latin\\xe9@example.test"
    assert re.search("^intact +yes$", run("quarantine", "show", message_id).stdout, re.MULTILINE)
    assert run("quarantine", "release", message_id, "1").stdout == "handed to Postfix for box@example.test: 250 taken\n"
    assert value(run("quarantine", "release", message_id, "2", "--json"))["state"] == "delivered"
    again = run("quarantine", "release", message_id, "1", "--json")
    assert again.exit_code == 4
    assert json.loads(again.stdout)["error"]["code"] == "quarantine-delivered"
    assert (
        json.loads(run("quarantine", "release", message_id, "3", "--json").stdout)["error"]["code"]
        == "quarantine-recipient"
    )
    assert delivered == [b"box@example.test", b"latin\xe9@example.test"]
    assert run("quarantine", "discard", message_id).stdout == "discarded\n"
    assert value(run("quarantine", "discard", message_id, "--json")) == {"id": message_id, "was_there": False}
    unknown = run("quarantine", "show", message_id)
    assert unknown.exit_code == 4
    assert "it may have expired" in unknown.stderr
    assert run("quarantine", "show", "17").exit_code == 4


@pytest.mark.slow
def test_allowlist_and_greylist_entries_can_be_added_and_queried(run: Run) -> None:
    assert run("greylist", "lists", "show").stdout == "no entries\n"
    assert "revision 1" in run("greylist", "lists", "add", "allow", "client", "192.0.2.7", "--comment", "ours").stdout
    made = run("greylist", "lists", "add", "greylist", "sender-domain", "example.net", "--expires", "30d", "--json")
    assert value(made) == {"revision": 2}
    for number in range(25):
        run("greylist", "lists", "add", "allow", "recipient", f"r{number}@example.org")
    shown = value(run("greylist", "lists", "show", "--json"))
    assert len(shown) == 27
    assert {each["comment"] for each in shown} == {"", "ours"}
    assert "ours" in run("greylist", "lists", "show").stdout
    mail = ("192.0.2.7", "a@mail.example.net", "b@example.org")
    reported = value(run("greylist", "lists", "test", *mail, "--json"))
    assert reported["rule"] == "listed"
    assert reported["entries"][0]["decides"] is True
    assert len(reported["entries"]) == 27
    text = run("greylist", "lists", "test", *mail).stdout
    assert "whatever else" in text
    assert "takes precedence over allow entries" in text
    assert "and 5 more" in text
    assert "more that do not match" not in run("greylist", "lists", "test", *mail, "--all").stdout
    assert run("greylist", "lists", "remove", "greylist", "sender-domain", "example.net").exit_code == 0
    assert "allowed" in run("greylist", "lists", "test", *mail).stdout
    run("greylist", "lists", "add", "allow", "sender", mail[1])
    assert "SPF" not in run("greylist", "lists", "test", *mail).stdout, "the client is allowed, too"
    assert "SPF" in run("greylist", "lists", "test", "198.51.100.7", *mail[1:]).stdout
    twice = run("greylist", "lists", "add", "greylist", "client", "192.0.2.7", "--json")
    assert twice.exit_code == 4
    assert json.loads(twice.stdout)["error"]["code"] == "entry-exists"
    wrong = run("greylist", "lists", "add", "allow", "client", "192.0.2.7/24")
    assert wrong.exit_code == 4
    assert "did you mean 192.0.2.0/24?" in wrong.stderr


def test_notifications_are_published_listed_and_acknowledged(run: Run) -> None:
    assert (
        run("notifications", "publish", "error", "disk full", "--key", "disk", "--ttl", "1h").stdout
        == "published at 1\n"
    )
    again = run("notifications", "publish", "error", "disk full", "--key", "disk", "--payload", '{"free": 0}', "--json")
    assert value(again) == {"position": 1}
    assert "disk full" in run("notifications", "list").stdout
    assert run("notifications", "ack", "1").stdout == "1 is acknowledged\n"
    assert value(run("notifications", "ack", "1", "--json")) == {"position": 1, "first": False}
    assert value(run("notifications", "list", "--json")) == []
    assert value(run("notifications", "list", "--all", "--json"))[0]["repeats"] == 1
    assert run("notifications", "ack", "7").exit_code == 4
    assert run("notifications", "publish", "loud", "x").exit_code == 4


def test_move_command_changes_a_member_address(run: Run, initialized_node: LocalNode) -> None:
    assert "127.0.0.1:9777" in run("members").stdout
    assert value(run("members", "--json"))[0]["name"] == "mx1"
    moved = run("members", "move", "mx1", "[2001:db8::1]:9777")
    assert moved.exit_code == 0
    assert "[2001:db8::1]:9777" in run("members").stdout
    refused = run("members", "remove", "mx9")
    assert refused.exit_code == 4
    assert "mx9" in refused.stderr
    last = run("members", "remove", "mx1", "--force")
    assert last.exit_code == 4
    assert "is the only voter" in last.stderr
    itself = run("members", "replace", "mx1", "mx2", "--force", "--address", "192.0.2.2")
    assert itself.exit_code == 4
    assert "cannot replace itself" in itself.stderr


def test_invite_prints_only_the_token_on_stdout(run: Run, initialized_node: LocalNode) -> None:
    invited = run("invite", "mx2", "--ttl", "30m")
    assert invited.exit_code == 0
    assert invited.stdout.startswith("rc1.")
    assert invited.stdout.count("\n") == 1
    assert "raftcluster join 127.0.0.1:9777 --node mx2" in invited.stderr
    secret = invited.stdout.strip().split(".")
    listed = run("tokens", "--json")
    (token,) = value(listed)
    assert token["token_id"] == secret[1]
    assert secret[2] not in listed.stdout
    assert run("tokens", "revoke", secret[1]).exit_code == 0
    assert value(run("tokens", "--json"))[0]["revoked"] is True
    assert "yes" in run("tokens").stdout


def test_invite_refuses_more_addresses_than_it_can_admit(run: Run, initialized_node: LocalNode) -> None:
    addresses = [f"192.0.2.{number}" for number in range(1, 18)]
    options = [f"--address={each}" for each in addresses]
    refused = run("invite", "mx2", *options)
    assert refused.exit_code == 4
    assert "mx2 has 17 addresses" in refused.stderr
    assert run("invite", "mx2", *options[:16], *options[:16]).exit_code == 0
    assert [each["addresses"] for each in value(run("tokens", "--json"))] == [addresses[:16]]


@pytest.mark.slow
def test_rotation_that_does_not_advance_shows_its_step_once(
    run: Run, initialized_node: LocalNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("raftcluster.cli.certs.POLL_SECONDS", 0.01)
    monkeypatch.setattr("raftcluster.cli.certs.WAIT_SECONDS", 0.3)
    result = run("certs", "rotate")
    assert result.exit_code == 20
    assert result.stderr.splitlines().count("generation 2: requests 0/1, waiting for mx1") == 1


def test_invite_asks_for_the_address_if_a_hostname_resolves_to_too_many_addresses(
    run: Run, initialized_node: LocalNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(
        initialized_node.members._node,
        "invited_addresses",
        lambda name: [f"192.0.2.{number}" for number in range(1, 18)],
    )
    refused = run("invite", "mx2")
    assert refused.exit_code == 4
    assert "with --address" in refused.stderr
    assert run("invite", "mx2", "--address", "192.0.2.17").exit_code == 0


@pytest.mark.parametrize(("command", "count"), [("audit", 3), ("config log", 6), ("config log b", 3)])
def test_log_says_whether_there_are_older_changes(run: Run, node: LocalNode, command: str, count: int) -> None:
    for number in range(3):
        node.config.transact([], [("set", "a", number), ("set", "b", number)])
    for limit in range(1, count + 2):
        done = run(*command.split(), "--limit", str(limit), "--json")
        assert len(value(done)) >= min(limit, count)
        assert ("there are older changes" in done.stderr) == (len(value(done)) < count)


def test_audit_log_combines_config_greylist_and_membership_changes(
    run: Run, initialized_node: LocalNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("LOGNAME", "anna")
    assert run("audit").stdout.splitlines()[0].split() == list(AUDIT_COLUMNS)
    done = [
        run("config", "set", "a/b", "1", "--reason", "first"),
        run("greylist", "settings", "delay=240", "--reason", "second"),
        run("invite", "mx2", "--reason", "third"),
        run("config", "delete", "a/b", "--reason", "fourth"),
        run("greylist", "lists", "add", "allow", "client", "192.0.2.0/24", "--reason", "fifth"),
        run("greylist", "forget", "--client", "192.0.2.7", "--reason", "sixth"),
    ]
    assert [each.exit_code for each in done] == [0] * 6, [each.output for each in done]
    rows = value(run("audit", "--json"))
    reported = {each["reason"]: (each["log"], each["action"], each["subject"].split(" ")[0]) for each in rows}
    assert reported["first"] == ("config", "set", "a/b")
    assert reported["fourth"] == ("config", "delete", "a/b")
    assert reported["second"] == ("greylist", "configure", "delay")
    assert reported["third"] == ("cluster", "invite", "mx2")
    assert reported["fifth"] == ("lists", "added", "allow")
    assert reported["sixth"] == ("records", "forgotten", "client")
    assert {each["author"] for each in rows if each["reason"]} == {"anna"}
    assert len(value(run("audit", "--limit", "2", "--json"))) == 2
    assert run("audit", "--limit", "0").exit_code == 2
    assert run("members", "prefer", "mx1", "--reason", "x" * 1025).exit_code == 0
    assert "x" * 1024 in [each["reason"] for each in value(run("audit", "--json"))]


@pytest.mark.parametrize(
    ("caller", "user", "login", "author"),
    [
        pytest.param("ann", "root", "root", "ann", id="sudo"),
        pytest.param("", "root", "ann", "ann", id="sudo su -"),
        pytest.param("", "ben", "root", "ben", id="su - ben"),
        pytest.param("", "root", "root", "root", id="login as root"),
        pytest.param("", "root", None, "root", id="no login"),
    ],
)
def test_audit_log_names_the_person_behind_root(run, initialized_node, monkeypatch, caller, user, login, author):
    def getlogin():
        if login is None:
            raise OSError("no login session")
        return login

    monkeypatch.setattr("os.getlogin", getlogin)
    monkeypatch.setenv("LOGNAME", user)
    monkeypatch.setenv("SUDO_USER", caller)
    run("config", "set", "a/b", "1")
    assert [each["author"] for each in value(run("audit", "--json")) if each["subject"] == "a/b"] == [author]


class EndOfInput(io.BytesIO):
    """An input that ends a prompt with EOFError, as `input` does.

    With an empty input, the test runner of click 8.1 would repeat the prompt for ever.
    """

    def read1(self, size: int | None = -1) -> bytes:
        raise EOFError


def test_destroy_requires_the_cluster_name_as_confirmation(run: Run, initialized_node: LocalNode) -> None:
    wrong = run("destroy", given="other\n")
    assert wrong.exit_code == 4
    assert "cannot be undone" in wrong.stderr
    assert wrong.stderr.startswith(run("destroy", "--dry-run").stdout)
    unanswered = run("destroy", given=EndOfInput())
    assert unanswered.exit_code == 1
    assert "--confirm NAME" in unanswered.stderr
    assert run("destroy", "--dry-run").stdout == "mx1:\n  1. record the event\n  2. stop\n"
    assert value(run("destroy", "--dry-run", "--json"))[0]["reached"] is True
    assert initialized_node.host.query("cluster", ClusterView.read).destruction is None


def test_leadership_transfer_to_a_non_voter_is_rejected(run: Run, initialized_node: LocalNode) -> None:
    initialized_node.held.set()
    assert run("transfer").stdout == "mx1 is the leader\n"
    refused = run("transfer", "mx9")
    assert (refused.exit_code, refused.stderr) == (4, "error: mx9 is not a voter (wait until it has caught up)\n")


@pytest.mark.parametrize(
    ("error", "code"),
    [(Unavailable("no leader"), 5), (OutcomeUnknown("lost"), 6), (StorageFull("the disk is full"), 8)],
)
def test_error_types_have_distinct_exit_codes(run: Run, node: LocalNode, error: Exception, code: int) -> None:
    node.host.failure = error  # type: ignore[assignment]
    result = run("config", "set", "a", "1")
    assert (result.exit_code, result.stderr) == (code, f"error: {error}\n")


def test_internal_node_error_prints_one_line_and_exits_1(run: Run, node: LocalNode) -> None:
    node.broken = True
    result = run("status")
    assert result.exit_code == 1
    assert result.stderr.startswith("error: ")
    assert result.stderr.count("\n") == 1
