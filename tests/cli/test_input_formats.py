"""Settings, times and policy requests as administrators type them, against a real node."""

import json
import re
import shlex
import time
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path

import msgspec
import pytest
from click.testing import CliRunner, Result

import raftcluster
from raftcluster import Rejected, Service, Worker
from raftcluster.cli import output
from raftcluster.cli.common import Time
from raftcluster.cli.main import main
from raftcluster.internal.arguments import to_seconds
from raftcluster.mail.greylist.machine.settings import waits_of
from raftcluster.mail.greylist.reply import to_reply
from tests.support.helpers import eventually, free_ports
from tests.support.parts import backend_of
from tests.support.policy_client import PolicyClient, request
from tests.support.zones import BERLIN, zone

pytestmark = pytest.mark.usefixtures("real_nodes")


def new_service(folder: Path) -> Service:
    raftcluster.init(folder / "mx1", cluster="test", node="mx1", listen=("127.0.0.1", free_ports(1)[0]))
    return Service(
        folder / "mx1", policy="inet:127.0.0.1:0", workers=folder / "workers.sock", deadline=30, ready_seconds=60
    )


@pytest.fixture
def service(tmp_path: Path) -> Iterator[Service]:
    with new_service(tmp_path) as running:
        yield running


def run(service: Service, *words: str) -> Result:
    return CliRunner().invoke(main, ["-C", str(service.node._directory.control_socket.parent), *words])


def connect(service: Service) -> PolicyClient:
    return PolicyClient(json.loads(run(service, "status", "--json").stdout)["policy"]["address"])


@pytest.mark.slow
def test_greylist_reply_can_be_customized(service: Service) -> None:
    with connect(service) as postfix:
        run(service, "greylist", "settings", "text=Greylisted, please try again later", "header=")
        assert postfix.ask() == "DEFER_IF_PERMIT 4.2.0 Greylisted, please try again later"
        run(service, "greylist", "settings", "text=See https://%r/grey%20list (%s s)")
        assert postfix.ask(recipient="a@Bücher.example").endswith("//xn--bcher-kva.example/grey%20list (180 s)")
        run(service, "greylist", "settings", "delay=1s")
        mail = "192.0.2.7", "a@example.net", "b@example.org"
        eventually(lambda: service.node.greylist.explain(*mail, client_name="mail.example.net")["action"] == "pass")
        assert postfix.ask(instance="2") == "DUNNO"


def test_worker_uses_the_configured_reply_text_while_its_node_is_down(tmp_path: Path) -> None:
    with Worker(tmp_path / "workers.sock") as worker:
        with new_service(tmp_path) as service:
            service.node.greylist.configure({"text": "100% later at %r", "on_unavailable": "defer"})
        with Service(tmp_path / "mx1", policy=None, workers=tmp_path / "workers.sock"):
            worker.greylist.check(client="192.0.2.7", sender="", recipient="b@example.org", deadline=30)
        verdict = worker.greylist.check(client="192.0.2.7", sender="", recipient="b@example.org", deadline=0.1)
    assert (verdict.degraded, verdict.text) == (True, "100% later at example.org")


@pytest.mark.parametrize("recipient", [b"root", b"a@x y", b"a@%s", b"a@\xff", b"a@b\n", b"a@" + b"x" * 300])
def test_reply_template_omits_an_invalid_recipient_domain(recipient: bytes) -> None:
    assert to_reply("<%r>", 7, recipient) == "<>"


def test_settings_command_accepts_durations_with_units(service: Service) -> None:
    short = run(service, "greylist", "settings", "delay=30")
    assert short.exit_code == 0
    assert "below a minute" in short.stderr
    usual = run(service, "greylist", "settings", "delay=5m", "window=1d 12h", "life=5 Weeks", "training=No")
    assert (usual.exit_code, usual.stderr) == (0, "")
    assert waits_of(service.node.greylist.settings()) == (300_000, 129_600_000, 3_024_000_000)
    wrong = run(service, "greylist", "settings", "delay=soon")
    assert wrong.exit_code == 4
    assert "delay='soon'" in wrong.stderr
    assert "5m" in wrong.stderr


@pytest.mark.parametrize("text", ["", "m", "5ms", "1h30", "-5", "1,5h", "2 months", "nan", "9" * 400])
def test_malformed_duration_is_rejected(text: str) -> None:
    with pytest.raises(Rejected, match="delay="):
        to_seconds(text, "delay")


def test_policy_request_sent_line_by_line_with_crlf_is_answered(service: Service) -> None:
    with connect(service) as telnet:
        for line in request().splitlines():
            telnet.send(line + b"\r\n")
        assert telnet.answer().startswith("DEFER_IF_PERMIT 4.2.0")


def test_status_warns_if_postfix_queries_only_at_the_data_stage(
    service: Service, caplog: pytest.LogCaptureFixture
) -> None:
    with connect(service) as postfix:
        postfix.ask(policy_context="outgoing")
        assert [postfix.ask(protocol_state="DATA") for _ in range(3)] == ["DUNNO"] * 3
        assert "smtpd_recipient_restrictions" in run(service, "status").stdout
        postfix.ask()
        postfix.ask(protocol_state="DATA")
        assert "smtpd_recipient_restrictions" not in run(service, "status").stdout
    assert caplog.text.count("decides at RCPT") == 1


def test_logs_since_option_uses_the_local_time_zone(service: Service) -> None:
    typed = f"{datetime.now(UTC) + timedelta(hours=9):%Y-%m-%d %H:%M}"
    service.node.greylist.check(client="192.0.2.7", sender="a@example.net", recipient="b@example.org")
    assert service.node.maillog.flush()
    with zone("JST-9"):
        assert run(service, "logs", "--since", typed).stdout.split()[1].endswith("+09:00")
        in_utc = run(service, "logs", "--since", typed + "Z")
    assert not in_utc.stdout
    assert "in the future" in in_utc.stderr
    assert "JST" in in_utc.stderr


@pytest.mark.parametrize("name", [BERLIN, "UTC0", "<-03>3", "<+0545>-5:45"])
def test_printed_timestamp_parses_back_to_the_same_time(name: str) -> None:
    summer_ends = datetime(2026, 10, 25, 1, tzinfo=UTC).timestamp()
    with zone(name):
        for seconds in (summer_ends - 1_800, summer_ends + 1_800):
            assert Time()(output.moment(seconds * 1000)) == Time()(output.stamp(seconds)) == seconds
        assert time.localtime(Time()("9:05"))[3:5] == time.localtime(Time()("yesterday 9:05"))[3:5] == (9, 5)


@pytest.mark.slow
def test_greylist_setting_is_parsed_according_to_its_type(service: Service) -> None:
    def stored(change: str) -> object:
        done = run(service, "greylist", "settings", change, "--json")
        return json.loads(done.stdout)[change.partition("=")[0]] if done.exit_code == 0 else done.stderr

    wanted = {"spf=off": "off", "spf=null": "pool", 'spf="off"': "off", "text=450": "450", "header=yes": "yes"}
    wanted |= {"pools=OFF": False, "pools=1": True, "auto_allow=0": 0, "delay=90.5": 90.5}
    assert {change: stored(change) for change in wanted} == wanted
    assert "not 'no'" in str(stored("spf=no"))
    assert "not 'off'" in str(stored("auto_allow=off"))
    assert "training=on" in str(stored("enabled=false"))


def test_choice_values_are_case_insensitive(service: Service) -> None:
    assert json.loads(run(service, "greylist", "settings", "spf=OFF", "--json").stdout)["spf"] == "off"
    again = run(service, "greylist", "settings", "spf=Off", "--if-needed", "--json")
    assert json.loads(again.stdout)["changed"] is False
    assert run(service, "greylist", "lists", "add", "Allow", "SENDER", "ann@example.org").exit_code == 0
    (entry,) = service.node.greylist.lists.show()["entries"]
    assert (entry["effect"], entry["kind"]) == ("allow", "sender")


def test_config_set_parses_values_by_their_declared_type(service: Service) -> None:
    class Banner(msgspec.Struct):
        text: str = ""
        is_shown: bool = True
        lines: int = 1

    service.node.config.register("banner", Banner)
    for change in (
        "banner/text 450",
        "banner/is_shown off",
        "banner/lines 0",
        "other/word off",
        "--local local/maillog/enabled off",
    ):
        assert run(service, "config", "set", *change.split()).stderr == ""
    assert service.node.config.load("banner") == Banner("450", is_shown=False, lines=0)
    assert service.node.config.get("other/word") == "off"


def test_unregister_allows_registering_an_older_schema_version(service: Service) -> None:
    class Footer(msgspec.Struct):
        text: str = ""

    service.node.config.register("footer", msgspec.defstruct("Empty", []), version=2)
    assert "will register its type for footer" in run(service, "config", "unregister", "footer").stdout
    assert service.node.config.register("footer", Footer) == 1
    assert run(service, "config", "set", "footer/text", "bye").stderr == ""


def test_greylist_list_output_is_valid_input_for_other_commands(service: Service) -> None:
    mails = [("192.0.2.7", "bounce-12@mx.example.net"), ("2001:db8::7", ""), ("198.51.100.7", "anna@other.example")]
    for client, sender in mails:
        service.node.greylist.check(client=client, sender=sender, recipient="box+a@example.org")
    assert service.node.maillog.flush()

    def clients(*words: str) -> list[str]:
        return [json.loads(line)["client"] for line in run(service, "logs", "--json", *words).stdout.splitlines()]

    for line in run(service, "greylist", "list", "--json").stdout.splitlines():
        network, sender, recipient = (json.loads(line)[name] or "-" for name in ("network", "sender", "recipient"))
        explained = run(service, "greylist", "explain", "--json", network, sender, f"A Box <{recipient}>")
        assert json.loads(explained.stdout)["rule"] == "early"
        assert len(clients("--client", network, "--sender", sender, "--recipient", recipient)) == 1
    assert clients("--sender", "@example.net") == clients("--client", "unknown[192.0.2.7]") == ["192.0.2.7"]
    assert clients("--sender", "anna@", "--client", "192.0.2.7") == []
    assert len(clients("--recipient", "box@")) == 3
    assert run(service, "logs", "--client", "192.0.2.300").exit_code == 4
    assert run(service, "greylist", "forget", "--sender", "from=<>,").stdout.startswith("1 ")


def test_list_commands_name_the_effect_and_mark_stored_mistakes(service: Service, tmp_path: Path) -> None:
    (tmp_path / "blocked_senders.txt").write_text("a.example\nb.example\nc.example greylist")
    imported = run(service, "greylist", "lists", "import", str(tmp_path / "blocked_senders.txt")).stdout
    assert "2 with the effect allow: their mail passes" in imported
    assert "1 with the effect greylist" in imported
    assert "warning" not in run(service, "greylist", "lists", "show").stdout.lower()

    uploads = backend_of(service.node.greylist.lists)
    uploads.put_part(32 * "a", 0, ["allow", "sender", ["smtp:ben@a.example"], [""]])
    uploads.put_file("old", "", 32 * "a", [["added", [4 * [""]], 1]])
    shown = run(service, "greylist", "lists", "show").stdout.splitlines()
    assert ["smtp:ben@" in line for line in shown if "matches no ordinary mail" in line] == [True]
    assert run(service, "greylist", "lists", "remove", "allow", "sender", "smtp:ben@a.example").exit_code == 0


def test_pasted_list_entries_are_normalized_on_add_and_remove(service: Service) -> None:
    def entries() -> set[str]:
        return {f"{each['kind']} {each['pattern']}" for each in service.node.greylist.lists.show()["entries"]}

    typed = [("sender", "Anna Berg <anna@example.net>"), ("sender", "@example.com"), ("client", "192.0.2.3-192.0.2.7")]
    assert [run(service, "greylist", "lists", "add", "allow", *each).stderr for each in typed] == [""] * 3
    assert entries() == {
        "sender anna@example.net",
        "sender-domain example.com",
        "client 192.0.2.3/32",
        "client 192.0.2.4/30",
    }
    assert [run(service, "greylist", "lists", "remove", "allow", *each).exit_code for each in typed] == [0] * 3
    assert entries() == set()
    refused = run(service, "greylist", "lists", "add", "allow", "client-name", "192.0.2.7")
    assert (refused.exit_code, "write the client 192.0.2.7/32" in refused.stderr) == (4, True)


@pytest.mark.parametrize(("about", "exempt"), [("client", "allow"), ("recipient", "opt-out")])
def test_printed_command_imports_a_list_with_unknown_cells(
    service: Service, tmp_path: Path, about: str, exempt: str
) -> None:
    file = tmp_path / "our partners.csv"
    file.write_text("Domäne;Firma\na.example;Partner Ltd\nb.example;greylist\n")
    for options in (["--watch"], []):
        refused = run(service, "greylist", "lists", "import", "--about", about, "--name", "p", *options, str(file))
        assert refused.exit_code == Rejected.exit_code
        assert "line 2: 'Partner Ltd' may be a comment" in refused.stderr
        assert ("--watch" in refused.stderr) == bool(options)
    assert service.node.greylist.lists.files() == []
    (command,) = re.findall("`raftcluster (.*)`", refused.stderr)
    assert CliRunner().invoke(main, shlex.split(command)).exit_code == 0
    entries = {each["pattern"]: each for each in service.node.greylist.lists.show()["entries"]}
    assert [entries["a.example"][key] for key in ("effect", "comment", "file")] == [exempt, "Partner Ltd", "p"]
    assert entries["b.example"]["effect"] in ("greylist", "opt-in")


def test_advice_for_a_watch_leaves_no_file_unwatched(service: Service, tmp_path: Path) -> None:
    plain, sheet = tmp_path / "plain", tmp_path / "sheet.csv"
    plain.write_text("a.example\n")
    sheet.write_text("b.example;Partner Ltd\n")
    refused = run(service, "greylist", "lists", "import", "--watch", "--dry-run", str(plain), str(sheet))
    (command,) = re.findall("`raftcluster (.*)`", refused.stderr)
    assert {"--watch", "--effect", str(sheet)} <= {*shlex.split(command)}
    assert f"watch {plain} with a separate command" in refused.stderr


def test_config_set_says_if_a_number_loses_its_spelling(service: Service) -> None:
    for words, value, is_respelled in (
        (["1.10"], 1.1, True),
        (["0.50"], 0.5, True),
        (["12e3"], 12000.0, True),
        (["1.10", "--text"], "1.10", False),
        (["6.0"], 6.0, False),
        (["0.00001"], 0.00001, False),
    ):
        done = run(service, "config", "set", "version", *words)
        assert (done.exit_code, "--text" in done.stderr) == (0, is_respelled)
        assert service.node.config.get("version") == value


def test_config_list_points_to_the_command_that_lists_the_keys(service: Service) -> None:
    service.node.config.set("color", "red")
    command = re.findall("`raftcluster (.*?)`", run(service, "config", "list").stderr)[0]
    assert "color" in CliRunner().invoke(main, shlex.split(command)).stdout


def test_members_add_takes_an_address_and_says_that_the_host_has_yet_to_join(service: Service) -> None:
    done = run(service, "members", "add", "mx3", "127.0.0.3")
    assert done.exit_code == 0, done.stderr
    assert "mx3 is invited, and becomes a member when it joins" in done.stderr
    assert run(service, "members", "add", "mx4", "no address").exit_code == Rejected.exit_code
