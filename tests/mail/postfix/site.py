"""A site's main.cf and master.cf, on which the tests run `raftcluster postfix` and the real `postconf`."""

import json
import os
import subprocess
from pathlib import Path

from raftcluster.mail import postconf
from tests.support.commands import run

POLICY = ("--policy", "127.0.0.1:10023")
QUARANTINE = ("--quarantine", "127.0.0.1:9779")
ASK = "check_policy_service { inet:127.0.0.1:10023, timeout=5s, default_action=DUNNO }"
OWN_CLIENTS = "permit_mynetworks, permit_sasl_authenticated"
LISTED_ASK = f"reject_unlisted_recipient, {ASK}"
RELAYING = "smtpd_relay_restrictions"
PARTNERS = "check_client_access inline:{192.0.2.5=OK}"
RECIPIENTS = "smtpd_recipient_restrictions"
REPORT = ASK.replace(" }", ", policy_context=outgoing }")
CORRESPONDENTS = f"""\
smtpd_relay_before_recipient_restrictions = no
{RECIPIENTS} = {OWN_CLIENTS}, reject_unauth_destination, {ASK}
{RELAYING} = permit_auth_destination, {REPORT}, {OWN_CLIENTS}, reject
"""
PORT = "127.0.0.1:9780/inet"
SERVICES = """\
smtp       inet n - y - - smtpd
submission inet n - y - - smtpd -o smtpd_tls_security_level=encrypt
pickup     unix n - y 60 1 pickup
cleanup    unix n - y - 0 cleanup
lmtp       unix - - y - - lmtp
"""
POSTSCREEN = "smtp inet n - n - 1 postscreen\nsmtpd pass - - n - - smtpd"
RSPAMD = "smtpd_milters = inet:localhost:11332\n"
ALIASES = "virtual_alias_maps = inline:{ a@example.org=b@example.org }\n"
AMAVIS = "content_filter = smtp:[127.0.0.1]:10024\nreceive_override_options = no_address_mappings\n"
RETURN_PORT = (
    "127.0.0.1:10025 inet n - n - - smtpd -o content_filter= -o receive_override_options=no_header_body_checks\n"
)


class PostfixDirectory:
    """A directory with main.cf and master.cf, for which no node runs."""

    def __init__(self, folder: Path, main: str, master: str = "") -> None:
        self.folder = folder
        # `check` finds no master.pid in this queue directory, and so greets no port of the machine.
        common = f"compatibility_level = 3.6\nmyhostname = mx.example.org\nqueue_directory = {folder}\n"
        accounts = "mail_owner = daemon\nsetgid_group = mail\n"  # A machine without Postfix lacks its accounts.
        (folder / "main.cf").write_text(f"{common}{main}\n{accounts}")
        (folder / "master.cf").write_text(f"{_without_repeated(SERVICES, master)}{master}\n")
        self._age()

    def command(self, verb: str, *options: str) -> subprocess.CompletedProcess[str]:
        return run(self.folder / "no-node", "postfix", verb, "-c", str(self.folder), *options)

    def findings(self, *options: str) -> list[tuple[str, str]]:
        done = self.command("check", "--json", *options)
        found = [(each["level"], each["setting"]) for each in json.loads(done.stdout)["findings"]]
        assert done.returncode == (16 if found else 0)
        return found

    def run(self, script: str) -> None:
        """Run commands, and make the files old after each, as `_age` does."""
        ageing = 'postconf() { command postconf "$@" && touch -d 2001-01-01 main.cf master.cf; }\n'
        subprocess.run(["sh", "-e"], input=ageing + script, cwd=self.folder, text=True, check=True, capture_output=True)

    def set_up(self, *options: str) -> None:
        """Run the printed lines, after which nothing may be left to print."""
        lines = self.command("lines", *options)
        assert lines.returncode == 0, lines.stderr
        self.run(lines.stdout)
        assert self.command("lines", *options).stdout == ""

    def value(self, setting: str) -> str:
        return postconf.postconf("-xhP" if "/" in setting else "-xh", setting, directory=self.folder).strip()

    def _age(self) -> None:
        """Postfix's programs pause while a file has only just been changed."""
        for name in ("main.cf", "master.cf"):
            os.utime(self.folder / name, (1e9, 1e9))


def _without_repeated(services: str, own: str) -> str:
    names = [each.split()[:2] for each in own.splitlines()]
    return "".join(each for each in services.splitlines(keepends=True) if each.split()[:2] not in names)
