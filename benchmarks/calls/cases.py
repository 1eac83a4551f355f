"""The arguments of each call and command, and the reasons for which some are left out.

A case is a function that draws the arguments for one call. It is not timed, so it may prepare what the call uses up.
"""

import inspect
import io
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, Final

import click

from benchmarks.calls.site import BATCH, FIRST, Limits, Site, object_calls
from raftcluster.cli.main import main
from raftcluster.internal.retries.request_ids import is_drawing
from raftcluster.mail.greylist.machine.record import Record
from raftcluster.mail.greylist.machine.rules import Triplet, key_of
from raftcluster.mail.greylist.records.record_file import exported
from tests.library.public_calls import calls_of

Arguments = dict[str, Any]
Case = Callable[[Site], Arguments]

IMPORTED_TRIPLETS: Final = 5_000
LARGE_READ: Final = "config.get (20,000 items)"
"""A second case of a call. Its name begins with the call's path."""


def _triplet(mail: Any) -> Arguments:
    return {"client": mail.client, "sender": mail.sender, "recipient": mail.recipient}


def _known_triplet(site: Site) -> Arguments:
    return _triplet(site.random.choice(site.mails))


def _key(site: Site) -> Arguments:
    return {"key": site.random.choice(site.keys)}


def _large_key(site: Site) -> Arguments:
    if not site.admin.config.keys("large"):
        site.admin.config.set("large", [site.address() for _ in range(20_000)])
    return {"key": "large"}


def _row(site: Site) -> Arguments:
    return {"key": site.random.choice(site.rows)}


def _held(site: Site) -> Arguments:
    return {"id": site.random.choice(site.held)}


def _file(site: Site) -> Arguments:
    return {"name": site.random.choice(site.files)}


def _delivery(site: Site) -> Arguments:
    delivery = site.spare(Site.add_deliveries)
    return {"id": delivery.id, "attempt": delivery.attempt}


def _waiting_job(site: Site) -> Arguments:
    site.spare(Site.add_jobs)
    return {"lifetime": 3600.0}


def _spare_row(site: Site) -> Arguments:
    """Add a row for `Set.pop`, which removes the first one."""
    site.method("Set.add")("!" + site.word())
    return {}


def _consumer(site: Site) -> Arguments:
    return {"consumer": site.word()[:1], "position": 1}


def _revision_before_a_change(site: Site) -> Arguments:
    key = site.random.choice(site.keys)
    return {"revision": site.admin.config.set(key, site.word()) - 1, "prefix": key}


def _file_before_a_change(site: Site) -> Arguments:
    name = site.random.choice(site.files)
    site.admin.files.put(name, f"{site.address()} OK\n" * 100)
    return {"revision": site.admin.config.revision() - 1, "name": name}


def _local_key(site: Site) -> Arguments:
    site.admin.config.local.set("local/spare", 1)
    return {"key": "local/spare"}


def _registered_prefix(site: Site) -> Arguments:
    site.admin.config.register("spare", Limits)
    return {"prefix": "spare"}


def _list_file(site: Site) -> Path:
    return site.file(site.address() for _ in range(100))


def _imported_list(site: Site) -> Arguments:
    name = site.word()
    site.admin.greylist.lists.load(_list_file(site), about="sender", name=name)
    return {"name": name}


def _export(site: Site) -> Path:
    """Write an export of triplets that the site does not have."""
    now = int(time.time() * 1000)
    rows = []
    for _ in range(IMPORTED_TRIPLETS):
        packed = Triplet(b"91.1.2.0/24", site.address().encode(), b"r@example.org").pack()
        rows.append(
            [key_of(packed), Record(now, now, now + 86_400_000, True, ((b"other\0\0\0", 1, 1),), packed).pack()]
        )
    header: Arguments = {"node": "other", "time": now, "network4": 24, "network6": 64}
    return site.file(line.rstrip("\n") for line in exported(header, lambda after: {"rows": rows, "next": ""}, "jsonl"))


def _postfix_log(site: Site) -> list[str]:
    start = time.strftime("%b %e %H:%M:%S mx1 postfix")
    return [
        line
        for number in range(100)
        for line in (
            f"{start}/smtpd[1]: {number:010X}: client=pc[192.0.2.1], sasl_method=PLAIN, sasl_username=anna",
            f"{start}/qmgr[2]: {number:010X}: from=<anna@example.org>, size=100, nrcpt=1 (queue active)",
            f"{start}/smtp[3]: {number:010X}: to=<{site.address()}>, relay=mx[192.0.2.2]:25, status=sent (250 Ok)",
        )
    ]


def _token(site: Site) -> Arguments:
    earlier = {each.token_id for each in site.admin.tokens.list()}
    site.admin.members.invite("mx9", addresses=["127.0.0.1"])
    (new,) = {each.token_id for each in site.admin.tokens.list()} - earlier
    return {"token_id": new}


def _backup(site: Site) -> Path:
    site.admin.backup(path := site.folder / site.word())
    return path


def _nothing(site: Site) -> Arguments:
    return {}


READS: Final[dict[str, Case]] = {
    "backup": lambda site: {"path": site.folder / site.word()},
    "wait_ready": lambda site: {"seconds": 30.0},
    "config.at": lambda site: {"revision": site.admin.config.revision()},
    "config.diff": lambda site: {"first": site.admin.config.revision() - 1},
    **dict.fromkeys(["config.effective", "config.entry", "config.get", "config.history"], _key),
    LARGE_READ: _large_key,
    "config.load": lambda site: {"prefix": "limits", "model": Limits},
    "config.register": lambda site: {"prefix": "limits", "model": Limits},
    "config.revision_at": lambda site: {"moment": time.time()},
    "config.local.get": lambda site: {"key": "local/a"},
    **dict.fromkeys(["files.get", "files.read"], _file),
    "files.results": lambda site: {"name": site.files[0], "revision": site.admin.files.log(site.files[0])[0].revision},
    **dict.fromkeys(["greylist.explain", "greylist.lists.test"], _known_triplet),
    "greylist.records.show": lambda site: {"sender": site.random.choice(site.mails).sender},
    "members.get": lambda site: {"name": FIRST},
    "notifications.cursor": lambda site: {"consumer": "a"},
    **{f"quarantine.{name}": _held for name in ("describe", "headers", "is_malware", "show")},
    "quarantine.search": lambda site: {"recipient": f"{site.word()[:2]}@example.org"},
    "quarantine.select": lambda site: {"recipient": f"{site.word()[:2]}@example.org"},
    "quarantine.settings_after": lambda site: {"changes": {"retention": "20d"}},
    **dict.fromkeys(["Dict.get", "RateLimit.used"], _row),
    "Queue.find": lambda site: {"id": 1},
}
"""A read that needs no argument needs no case either."""

SMALL_WRITES: Final[dict[str, Case]] = {
    "config.delete": lambda site: {"key": site.spare(Site.add_keys)},
    "config.set": lambda site: _key(site) | {"value": site.word()},
    "config.transact": lambda site: {"conditions": [], "changes": [("set", _key(site)["key"], site.word())]},
    "greylist.check": lambda site: _triplet(site.mail()),
    "greylist.configure": lambda site: {"changes": {"delay": site.random.randrange(200, 400)}},
    "greylist.correspondents.add": lambda site: {"mails": [("anna@example.org", site.address())]},
    "greylist.lists.add": Site.entry,
    "greylist.lists.add_all": lambda site: {"entries": [site.entry()]},
    "greylist.lists.remove": lambda site: site.spare(Site.add_entries),
    "notifications.acknowledge": lambda site: {"position": site.spare(Site.add_notifications), "author": "anna"},
    **dict.fromkeys(["notifications.advance", "notifications.seek"], _consumer),
    "notifications.forget": lambda site: {"consumer": site.word()},
    "notifications.publish": lambda site: {"severity": "info", "text": site.word()},
    "quarantine.configure": lambda site: {"changes": {"messages": site.random.randrange(50_000, 100_000)}},
    "quarantine.discard": lambda site: {"id": site.spare(Site.add_messages)},
    "quarantine.discard_many": lambda site: {"ids": [site.spare(Site.add_messages)]},
    **dict.fromkeys(["Counter.add", "Counter.reset", "RateLimit.reset"], _row),
    "Counter.set": lambda site: _row(site) | {"number": 1},
    **dict.fromkeys(["Dict.set", "Dict.setdefault"], lambda site: _row(site) | {"value": site.word()}),
    "Dict.compare_and_set": lambda site: _row(site) | {"expected": "text", "value": "text"},
    **dict.fromkeys(["Dict.delete", "Dict.pop"], lambda site: {"key": site.spare(Site.add_rows)}),
    "Dict.update": lambda site: {"entries": {_row(site)["key"]: site.word()}},
    **dict.fromkeys(["Set.discard", "Set.remove"], lambda site: {"item": site.spare(Site.add_rows)}),
    **dict.fromkeys(["Set.add", "Queue.put"], lambda site: {"item": site.word()}),
    "Set.update": lambda site: {"items": [site.word()]},
    **dict.fromkeys(["Queue.acknowledge", "Queue.discard", "Queue.retry"], lambda site: {"id": _delivery(site)["id"]}),
    **dict.fromkeys(["Queue.fail", "Queue.give_back"], _delivery),
    **dict.fromkeys(["Queue.get", "Queue.take"], _waiting_job),
    "Queue.postpone": lambda site: _delivery(site) | {"lifetime": 3600.0},
    "Queue.schedule": lambda site: {"item": site.word(), "delay": 3600.0},
    "RateLimit.take": lambda site: _row(site) | {"limit": 10**6, "seconds": 3600.0},
}
"""The changes that need no more than one small command in the log."""

OTHER_CHANGES: Final[dict[str, Case]] = {
    "backups.cancel": _nothing,
    "backups.schedule": lambda site: {"folder": site.folder / "backups", "every": "365d"},
    "config.local.delete": _local_key,
    "config.local.set": lambda site: {"key": "local/a", "value": site.word()},
    "config.rollback": _revision_before_a_change,
    "config.unregister": _registered_prefix,
    "files.put": lambda site: _file(site) | {"content": f"{site.address()} OK\n" * 100},
    "files.remove": lambda site: {"name": site.spare(Site.add_files)},
    "files.rollback": _file_before_a_change,
    "greylist.correspondents.load": lambda site: {"postfix_log": io.BytesIO("\n".join(_postfix_log(site)).encode())},
    "greylist.correspondents.submit": lambda site: {"sender": "anna@example.org", "recipient": site.address()},
    "greylist.lists.drop": _imported_list,
    "greylist.lists.load": lambda site: {"path": _list_file(site), "about": "sender", "name": "partners", "sync": True},
    **dict.fromkeys(
        ["greylist.records.forget", "greylist.records.forgetting"], lambda site: _triplet(site.spare(Site.add_triplets))
    ),
    "maillog.write": lambda site: {"category": "antispam", "action": "Deleted", "sender": site.address()},
    "members.invite": lambda site: {"name": "mx9", "addresses": ["127.0.0.1"]},
    "members.prefer": lambda site: {"names": [FIRST]},
    "quarantine.export": _held,
    "quarantine.hold": lambda site: {"envelope": site.envelope(), "message": site.message()},
    **dict.fromkeys(
        ["quarantine.release", "quarantine.release_alone"], lambda site: _held(site) | {"number": 1, "again": True}
    ),
    "quarantine.release_many": lambda site: {"ids": [site.spare(Site.add_messages)]},
    "tokens.revoke": _token,
    "Set.pop": _spare_row,
}
"""The single changes that also read much, write a file, deliver mail, or do not go through the log."""

IMPORTS: Final[dict[str, Case]] = {
    "greylist.check_many": lambda site: {"mails": [site.mail() for _ in range(BATCH)]},
    "greylist.records.load": lambda site: {"path": _export(site)},
}
TRIPLETS_OF: Final = {
    "greylist.check_many": BATCH,
    "greylist.records.load": IMPORTED_TRIPLETS,
    "greylist import": IMPORTED_TRIPLETS,
}
"""The number of triplets that one call adds."""

CHANGES: Final = SMALL_WRITES | OTHER_CHANGES | IMPORTS
CALLS: Final = READS | CHANGES

Words = Callable[[Site], list[Any]]


def _names(text: str) -> list[str]:
    return [name.strip() for name in text.split(",")]


def _words(case: Case) -> Words:
    return lambda site: list(case(site).values())


def _options(case: Case) -> Words:
    return lambda site: [f"--{name}={value}" for name, value in case(site).items()]


def _rollback(site: Site) -> list[Any]:
    arguments = _revision_before_a_change(site)
    return [arguments["revision"], "--prefix", arguments["prefix"]]


READING_COMMANDS: Final[dict[str, Words]] = {
    **dict.fromkeys(
        _names("""
        audit, certs, certs show, certs verify, config applied, config keys, config schema, config verify, events,
        files list, files log, greylist exemptions show, greylist list, greylist lists files, greylist lists show,
        greylist report, greylist stats, health, lease list, logs, members, members features, members list,
        notifications list, quarantine list, status, tokens, verify, version, web dashboard, web links,
        web rules"""),
        lambda site: [],
    ),
    "backup verify": lambda site: [_backup(site)],
    "backup write": _words(READS["backup"]),
    "completion": lambda site: ["bash"],
    "config at": _words(READS["config.at"]),
    "config diff": lambda site: [1],
    **dict.fromkeys(["config get", "config history"], _words(_key)),
    "config log": lambda site: ["--limit", len(site.keys)],
    "files diff": lambda site: [site.files[0], _list_file(site)],
    "files get": _words(_file),
    **dict.fromkeys(["greylist explain", "greylist lists test"], _words(_known_triplet)),
    "greylist export": lambda site: ["-"],
    "quarantine show": _words(_held),
}
CHANGING_COMMANDS: Final[dict[str, Words]] = {
    "backup schedule": lambda site: ["--off"],
    **{name.replace(".", " "): _words(CALLS[name]) for name in ("config.delete", "config.unregister", "files.remove")},
    "config rollback": _rollback,
    "config set": lambda site: [_key(site)["key"], site.random.randrange(10**9)],
    "files put": lambda site: [site.files[0], _list_file(site)],
    "files rollback": _words(_file_before_a_change),
    "greylist forget": _options(CALLS["greylist.records.forget"]),
    "greylist learn": lambda site: [site.file(_postfix_log(site))],
    "greylist lists add": _words(Site.entry),
    "greylist lists drop": _words(_imported_list),
    "greylist lists import": lambda site: [_list_file(site), "--about", "sender", "--name", "partners", "--sync"],
    "greylist lists remove": _words(CALLS["greylist.lists.remove"]),
    "greylist settings": lambda site: [f"delay={site.random.randrange(200, 400)}"],
    **dict.fromkeys(["invite", "members add"], lambda site: ["mx9", "--address", "127.0.0.1"]),
    "members prefer": lambda site: [FIRST],
    "notifications ack": lambda site: [site.spare(Site.add_notifications)],
    **{f"notifications {name}": _words(CALLS[f"notifications.{name}"]) for name in ("publish", "seek")},
    "notifications forget": lambda site: [site.admin.notifications.seek("spare", 1) or "spare"],
    "quarantine discard": _words(CALLS["quarantine.discard"]),
    "quarantine export": _words(_held),
    "quarantine release": lambda site: [_held(site)["id"], 1, "--again"],
    "quarantine settings": lambda site: [f"retention={site.random.randrange(20, 40)}d", "--yes"],
    "tokens revoke": _words(_token),
}
COMMANDS: Final = READING_COMMANDS | CHANGING_COMMANDS | {"greylist import": _words(IMPORTS["greylist.records.load"])}

_REASONS: Final = {
    "It changes the cluster's members, leader or certificates. `benchmarks.large_site` times joins and restarts.": """
        certs.abort, certs.export, certs.progress, certs.rotate, certs.wait, destroy, members.confirm_clock,
        members.enable_feature, members.move, members.remove, members.rename, members.rename_product, members.replace,
        members.set_role, transfer, certs export, certs import, certs request, certs rotate, init, join,
        members confirm-clock, members move, members remove, members rename, members rename-product, members replace,
        members role, recover, rejoin, restore""",
    "It never ends, or it waits for a person.": """
        config.apply, config.watch, leaders.watch, notifications.subscribe, on_leader, config watch, files edit,
        notifications follow, serve""",
    "It needs other hosts or programs, or looks at this host's installation.": """
        greylist.renew_exemptions, greylist exemptions renew,
        teardown.plan, teardown.progress, artefact, discover, greylist move-in, inspect, postfix check,
        postfix lines, preflight, push, setup, web revoke, web token, web withdraw""",
    "It is timed through the calls that are built on it.": """
        propose, query, submit, submit_many, greylist.submit, greylist.submit_many, quarantine.capture""",
    "It would remove the data that the other calls are timed with.": """
        Counter.clear, Dict.clear, Queue.clear, Set.clear""",
}
LEFT_OUT: Final = {name: reason for reason, text in _REASONS.items() for name in _names(text)}


def public_calls(node: Any) -> list[str]:
    """Return the paths of all calls that are not left out."""
    return [path for path in [*calls_of(node), *object_calls()] if path not in LEFT_OUT]


def public_commands() -> list[str]:
    """Return the names of all commands that are not left out."""

    def below(group: click.Group, words: list[str]) -> Iterator[str]:
        for name, command in group.commands.items():
            if not isinstance(command, click.Group) or command.invoke_without_command:
                yield " ".join([*words, name])
            if isinstance(command, click.Group):
                yield from below(command, [*words, name])

    return [name for name in below(main, []) if name not in LEFT_OUT]


def case_of(path: str, method: Any) -> Case | None:
    """Return the case of a call, or None if somebody has to write one."""
    if path in CALLS:
        return CALLS[path]
    parameters = inspect.signature(method).parameters.values()
    needs_arguments = any(each.default is each.empty and each.kind is not each.VAR_KEYWORD for each in parameters)
    return None if needs_arguments or is_drawing(method) else _nothing
