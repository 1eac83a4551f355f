"""The manual's recipe for Exim, in a real Exim. Its package conflicts with Postfix, so it is only unpacked."""

import re
import smtplib
import subprocess
import tempfile
from base64 import b64encode
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from tests.e2e.hosts import Hosts
from tests.e2e.node import RaftNode
from tests.support import checkout
from tests.support.helpers import eventually
from tests.support.name_server import NameServer

PAGE = (checkout.ROOT / "docs/mail/postfix.md").read_text()
CACHE = Path("/var/cache/raftcluster-tests/exim")
USER = 64_025
BOX, COLLEAGUE = "box@site.test", "colleague@site.test"
CONFIGURATION = """\
primary_hostname = mx.site.test
spool_directory = HOME/spool
log_file_path = HOME/spool/%slog
local_interfaces = 127.0.0.1
keep_environment =
tls_advertise_hosts =
helo_accept_junk_hosts = *
queue_only
acl_smtp_rcpt = recipient
begin acl
recipient:
RECIPE
  accept
begin authenticators
plain:
  driver = plaintext
  public_name = PLAIN
  server_condition = yes
"""


def unpacked() -> Path:
    """Debian's Exim, which is fetched the first time."""
    if not CACHE.exists():
        CACHE.parent.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=CACHE.parent) as folder:
            fetch = "apt-get -qq download exim4-daemon-light"
            script = f"{{ {fetch} || {{ apt-get -qq update && {fetch}; }}; }} && dpkg -x *.deb root"
            subprocess.run(["sh", "-c", script], cwd=folder, check=True, timeout=240)
            Path(folder, "root/usr/sbin/exim4").chmod(0o755)  # not set-user-ID
            Path(folder, "root").rename(CACHE)
    return CACHE / "usr/sbin/exim4"


@contextmanager
def exim(hosts: Hosts, log: Path, fallback: str = "action=DUNNO") -> Iterator[Path]:
    """Run it on the first host, which alone knows its user. Yields the folder of its queue."""
    (recipe,) = re.findall(r"(?s)\n## Exim\n.*?```\n(.*?)```", PAGE)
    recipe = recipe.replace("action=DUNNO", fallback)
    for name, rest in ("passwd", f"{USER}::/:/bin/false"), ("group", ""):
        entries = f"Debian-exim:x:{USER}:{rest}\n{Path('/etc', name).read_text()}"
        Path("/etc/netns", hosts.namespace(1), name).write_text(entries)
    with tempfile.TemporaryDirectory(prefix="exim-") as home, ExitStack() as stack:
        Path(home).chmod(0o755)
        configuration = Path(home, "exim.conf")
        configuration.write_text(CONFIGURATION.replace("HOME", home).replace("RECIPE", recipe))
        configuration.chmod(0o644)
        subprocess.run(["install", "-d", "-o", str(USER), "-g", str(USER), f"{home}/spool"], check=True)
        child = hosts.start(1, "exim", [str(unpacked()), "-C", str(configuration), "-bdf"], log)
        stack.callback(child.stop)
        eventually(lambda: child.alive() and hosts.listens(1, 25, at="127.0.0.1"), what="Exim listens")
        yield Path(home, "spool/input")


def test_documented_exim_configuration_greylists_mail(
    hosts: Hosts, names: NameServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def send(client: str, sender: str, *recipients: str, helo: str = "mx.far.test", login: bool = False) -> list[str]:
        """The replies to the recipients. The message is sent if all are accepted."""
        with hosts.inside(1), smtplib.SMTP("127.0.0.1", 25, helo, 60, (client, 0)) as smtp:
            smtp.command_encoding = "latin-1"
            assert smtp.ehlo()[0] == 250
            assert not login or smtp.docmd("AUTH PLAIN", b64encode(b"\0box\0word").decode())[0] == 235
            assert smtp.docmd(f"MAIL FROM:<{sender}>")[0] == 250, sender
            replies = [smtp.docmd(f"RCPT TO:<{each}>") for each in recipients]
            if all(code == 250 for code, _ in replies):
                assert smtp.data("Subject: test\n\ntext\n")[0] == 250
            return [f"{code} {text.decode()}" for code, text in replies]

    def reason(sender: str, recipient: str) -> str:
        return str(node.explain("127.0.1.1", sender, recipient)["rule"])

    monkeypatch.setattr(smtplib, "_MAXLINE", 65_536)  # Exim repeats the HELO.
    accepted, deferred = "250 Accepted", "451 4.2.0 Greylisted, retry in 180 s"
    assert f"<** {deferred}\n" in PAGE, "the page shows the reply that Exim gives"
    names.add("1.2.0.127.in-addr.arpa", "PTR", "mx.far.test.")
    names.add("mx.far.test", "A", "127.0.2.1")
    node = RaftNode(hosts, 1, tmp_path)
    with exim(hosts, tmp_path / "exim.log") as queue, ExitStack() as stack:
        assert send("127.0.1.1", "a@far.test", BOX) == [accepted], "while raftcluster does not run"
        node.init()
        stack.callback(node.stop)
        node.serve()
        assert send("127.0.1.1", "a@far.test", BOX, COLLEAGUE) == [deferred] * 2

        for sender in ("", '"a\x01 \\"b"@far.test', '"${run{x}}=\xff"@far.test', "a" * 240 + "@far.test"):
            assert send("127.0.3.1", sender, BOX, '"\x7f"@site.test') == [deferred] * 2
        for number, helo in enumerate(("h" * 12_000, "\x01\xff = \x7f")):
            assert send("127.0.3.1", f"helo{number}@far.test", BOX, helo=helo) == [deferred]

        assert send("127.0.4.1", BOX, "friend@far.test", login=True) == [accepted]
        eventually(lambda: reason("friend@far.test", BOX) == "correspondent")
        assert send("127.0.2.1", "friend@far.test", BOX) == [accepted]
        assert send("127.0.5.1", "friend@far.test", BOX) == [deferred], "a client without a name"

        node.output_of("greylist", "settings", "delay=1", "known_senders=none", "header=waited %s s")
        eventually(lambda: reason("a@far.test", COLLEAGUE) == "waited")
        assert send("127.0.1.1", "a@far.test", BOX, COLLEAGUE) == [accepted] * 2
        headers = "".join(each.read_text() for each in queue.glob("*-H"))
        assert len(re.findall(r"X-Greylist: waited \d+ s\n", headers)) == 1
        logged = node.output_of("logs", "--json")
        assert len(set(re.findall(r'"instance": ?"([0-9.]+)"', logged))) > 5, "each message has its own"


@pytest.mark.usefixtures("names")
def test_exim_uses_its_fallback_action_while_the_node_is_not_ready(hosts: Hosts, tmp_path: Path) -> None:
    (deferral,) = re.findall(r"`(action=DEFER .*?)`", PAGE)
    founder, node = RaftNode(hosts, 2, tmp_path), RaftNode(hosts, 1, tmp_path, deadline="1s")
    with ExitStack() as stack:
        founder.init()
        stack.callback(founder.stop)
        founder.serve()
        node.join(founder)
        founder.stop()
        stack.callback(node.stop)
        node.launch()
        eventually(lambda: hosts.listens(1, 10023, at="127.0.0.1"), 60, "the policy server listens")
        for fallback, code in (deferral, 451), ("action=DUNNO", 250):
            with (
                exim(hosts, tmp_path / "exim.log", fallback),
                hosts.inside(1),
                smtplib.SMTP("127.0.0.1", 25, "mx.far.test", 60, ("127.0.1.1", 0)) as smtp,
            ):
                smtp.ehlo()
                smtp.mail("a@far.test")
                assert smtp.rcpt(BOX)[0] == code
        eventually(lambda: "does not know the settings" in node.tail(), what="the node has closed the connection")
