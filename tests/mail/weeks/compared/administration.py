"""What the administrator may do in a compared week: the settings, the entries of the lists, and the moves."""

import re
from pathlib import Path
from random import Random
from typing import Any, NamedTuple

from raftcluster import Incomplete, Mail, move_in
from tests.mail.weeks import week
from tests.mail.weeks.compared.zones import BLOCK_LIST, EMPTY_BLOCK_LIST
from tests.mail.weeks.desk_site import DAY, HOUR

SETTINGS: dict[str, list[Any]] = {
    **week.SETTINGS,
    "delay": [30, 60, 600],
    "window": [2 * HOUR, 8 * HOUR, 48 * HOUR],
    "life": [3 * DAY, 14 * DAY],
    "network4": [20, 28, 32, 32],
    "network6": [48, 56, 128],
    "replicate": [False, False, True],
    "on_unavailable": ["pass", "defer", "local"],
    "ack": ["early"],
    "text": ["Come back in %s s", "Wait, %r is busy", "%r: %s"],
    "header": ["", "waited %s at %h", "greylisted"],
    "pools": [False],
    "correspondents": [False],
    "skip_spf": [False],
    "privacy": [True],
    "lab": [True],
    "spf": ["exempt", "exempt", "off"],
    "clients": ["suspicious"],
    "dnsbl": [BLOCK_LIST, f"{EMPTY_BLOCK_LIST}, {BLOCK_LIST}"],
    "exempt_roles": [False],
    "inherited": ["triplet/24/64/1900000000", "postgrey/24/64/1700000000"],
    "access_line_delay": [0, 600],
}
"""Values for every setting."""
IN_THE_COMMAND = frozenset(
    "delay window life network4 network6 text header training privacy known_senders access_line_delay".split()
)
"""A node that has not read a change of these learns it from the cluster's answer, and gives the right verdict.

A change of another setting may take a second to act, so the week has both nodes read it.
"""
RECORDED = Path(__file__).parents[2] / "greylist" / "importers"
ODD_SENDERS = Path(__file__).parent / "recorded"
"""These databases of postgrey know senders with digits, extensions, BATV, SRS, capitals and other alphabets."""
WHITELISTS = {
    "whitelist_clients": "bert-post.com\n/^mail\\.former1[0-9]\\.com$/\n198.18.40.0/22\n195.235.39\n",
    "whitelist_recipients": "postmaster@\nabuse@\nother.example\n",
    "clients_fqdn_whitelist": "*.cleo-post.com\n",
}
"""The files that lie beside the configuration of the other greylister."""


class Database(NamedTuple):
    """A database that another greylister has written."""

    predecessor: str
    path: Path
    config: str

    @property
    def passed(self) -> Path:
        """The file with the mail that has passed there."""
        return self.path.with_name("passed.txt")


DATABASES = (
    *[Database("postgrey", ODD_SENDERS / "postgrey.txt", "--delay=1")] * 6,
    Database("postgrey", ODD_SENDERS / "postgrey-privacy.txt", "--delay=1 --privacy"),
    Database("postgrey", RECORDED / "postgrey.txt", "--delay=1"),
    Database("postgrey", RECORDED / "postgrey.txt", "--delay=1 --auto-whitelist-clients=1"),
    Database("postgrey", RECORDED / "postgrey-privacy.txt", "--delay=1 --privacy --auto-whitelist-clients=1"),
    Database("postgrey", RECORDED / "postgrey-by-host.txt", "--delay=1 --lookup-by-host"),
    Database("sqlgrey", RECORDED / "sqlgrey-sqlite.sql", "optmethod = optout"),
    Database("sqlgrey", RECORDED / "sqlgrey-postgresql.sql", "awl_age = 4"),
    Database("sqlgrey", RECORDED / "sqlgrey-mysql.sql", "optmethod = optin"),
    *[Database("rspamd", RECORDED / "rspamd.rdb", "timeout = 1s;")] * 2,
)


def move(greylist: Any, database: Database, folder: Path, *, has_lists: bool, keep_settings: bool) -> dict[str, Any]:
    """Move in, and return the numbers of the report."""
    for name, text in WHITELISTS.items():  # Without these files, the move would take the lists of this host.
        (folder / name).write_text(text if has_lists else "")
    config = folder / "config"
    config.write_text(database.config)
    try:
        report = move_in(greylist, database.predecessor, database.path, config=config, keep_settings=keep_settings)
    except Incomplete as error:
        report = error.result
    return {name: value for name, value in report.items() if isinstance(value, int)}


def draw_change(chance: Random) -> dict[str, Any]:
    """Return a change of one setting. None restores its default."""
    name = chance.choice([*SETTINGS, "replicate", "replicate", "network4", "training", "clients", "delay"])
    return {name: chance.choice([*SETTINGS[name], None])}


def draw_entry(chance: Random, mail: Mail) -> tuple[str, str, str]:
    """Return the effect, the kind and the pattern of an entry that matches the mail, unless the pattern is invalid."""
    local, _, domain = mail.sender.rpartition("@")
    user, _, site = mail.recipient.rpartition("@")
    name = (mail.client_name or "unknown").lower()
    patterns = {
        "client": [mail.client, re.sub(r"\.[0-9]+$", ".0/24", mail.client), "198.18.0.0/19", "::/0", "*"],
        "client-name": [name, name.partition(".")[2] or name, f"/^{name[:4]}/"],
        "sender": [mail.sender[:200], mail.sender[:200], f"{local[:64]}@", f"/{domain[:4]}/", "<>"],
        "sender-domain": [domain, domain.partition(".")[2]],
        "recipient": [mail.recipient, f"{user}@", f"/^{user[:2]}/"],
        "recipient-domain": [site, site.partition(".")[2]],
    }
    kind = chance.choice([*patterns, "sender", "sender-domain"])
    effects = ["allow", "allow", "greylist"] + ["opt-in", "opt-in", "opt-out"] * kind.startswith("recipient")
    return chance.choice(effects), kind, chance.choice(patterns[kind])
