"""The generator of docs/mail/mail-log.md, which it makes from the code of the mail log.

Run `python -m docs.generators.logs_page --write` after a change to that code.
"""

from __future__ import annotations

import sys

from docs.generators.settings_page import meanings
from raftcluster.mail.maillog import formats
from raftcluster.mail.maillog.entry import (
    DROPPED,
    GREYLISTING,
    LOG,
    NOT_VERIFIED,
    PASSED,
    REJECTED,
    VERIFIED,
    MailLogEntry,
)
from raftcluster.mail.maillog.settings import MailLogSettings
from tests.support.checkout import ROOT

PAGE = ROOT / "docs" / "mail" / "mail-log.md"
HEADER = """# Logs and events

`raftcluster logs` prints a host's decisions on mail, `events` what has happened to it and its cluster, \
and [`audit`](../cluster/audit.md#changes-who-when-why) who
changed what. The first two also work while the node is stopped. With `--json` they print one object per line. \
The mail log is neither
replicated nor backed up, and is deleted with the data directory.

Commands read and print local time (`TZ`). They take `18:30`, `yesterday`, `2026-12-19 18:30`, \
and times with an offset or `UTC`.

## Mail log

```
mx1# raftcluster logs --since 2h --all-nodes
2026-12-19 01:35:30+01:00  mx1.example.org  -  192.0.2.7  anna@example.net  box@example.org  Rejected  180  new
```

The columns are time, node, `helo`, `client`, `sender`, `recipient`, `action`, `seconds_left` and `reason`. \
`--follow` leaves out hosts that join
meanwhile. Entries have these fields; empty ones are left out:

| field | meaning |
|---|---|
"""
ACTIONS = """
| `action` | meaning | `RAFTCLUSTER_EVENT` | `MESSAGE_ID` | CEF signature and name | severity: syslog, CEF |
|---|---|---|---|---|---|
"""
SETTINGS = """
With less than 64 MiB of free space nothing is logged; `raftcluster status` counts the missing entries. \
The greylist's setting `privacy` does not apply here.

Each host has its own settings, for `raftcluster config set --local`. They apply at once.

| `local/maillog/...` | default | meaning |
|---|---|---|
"""
EXPORT = """
## Export to a SIEM

Each host sends its own entries, as CEF in syslog messages (RFC 5424, facility `mail`):

```
mx1# raftcluster config set --local local/maillog/export_ca /etc/ssl/siem-ca.pem
mx1# raftcluster config set --local local/maillog/export tls://siem.example.org
```

`tls://` (port 6514) and `tcp://` (601, with octet counting) deliver each entry at least once; \
a broken connection repeats up to a minute of them.
`udp://` (514) can lose messages, and so can `system` beyond journald's `RateLimitBurst`.

The journal stamps an entry when it arrives: the time of the decision is in `SYSLOG_TIMESTAMP` and \
`RAFTCLUSTER_TIME`, and at the end of a
message that is over a minute late, except in postgrey's format.

A receiver that was down gets what it has missed, as long as the log keeps it. \
The export begins with the entries written after it was set.
`raftcluster status` shows how far it is behind, and its state: `connecting`, `connected`, `blocked` by the receiver, \
or `waiting` to try again.
A failure is an alarm after a minute.

```
<21>1 2026-12-19T00:35:30.636975Z mx1.example.org raftcluster 20031 greylist-rejected [meta sequenceId="1"]
  [raftcluster@32473 sequence="1" node="52603a08-..." cluster="14d5fbf1-..."]
  CEF:0|raftcluster|raftcluster|0.3.0|greylist-rejected|Greylisting: first attempt rejected|3|rt=1797640530637
  src=192.0.2.7 suser=anna@example.net duser=box@example.org act=Rejected cat=greylisting reason=new ...
```

Values longer than 1,000 bytes are cut, and at 250 bytes if the message would be longer than 8 KiB.

| CEF key | field |
|---|---|
"""
EVENTS = """
## Events

Each host records the [events](../reference/events.md) that it sees, in `events.log` and in the journal, \
or in syslog (facility `daemon`) where
there is no journal. In the journal, search by id, here for `leader-lost`:

```
mx1# journalctl MESSAGE_ID=2d1a3a0fa0904f3f9b7f3badef5c9f9c
```

Base filters on ids or names, which never change, not on texts. \
Journal entries also have `SYSLOG_IDENTIFIER=raftcluster` and the
fields `RAFTCLUSTER_EVENT`, `_NODE`, `_NODE_ID`, `_CLUSTER`, `_CLUSTER_ID`, `_SEQUENCE`, \
`_TIME` and one `_FIELD_NAME` for each field. `sequence`
counts the events of a node: a gap means that some are missing. After a crash an event can occur twice. \
Events contain no
secrets.
"""
MEANINGS = {
    REJECTED: "first attempt, deferred",
    NOT_VERIFIED: "attempt before the end of the wait, deferred",
    VERIFIED: "passed after a wait, now or earlier",
    PASSED: "passed without a wait: lists, SPF, `training`, no quorum",
}


def page() -> str:
    """The text of docs/mail/mail-log.md."""
    fields = meanings(MailLogEntry)
    names = ("sequence", *(each for each in fields if each != "sequence"))
    columns = [f"| `{name}` | {fields[name]} |" for name in names]
    settings = [
        f"| `{name}` | {_shown(MailLogSettings().values()[name])} | {meaning} |"
        for name, meaning in meanings(MailLogSettings).items()
    ]
    keys = [
        f"| `{key}` | {each.meaning}{f'; `{key}Label` is `{each.label}`' if each.label else ''} |"
        for key, each in formats.CEF_KEYS.items()
    ]
    parts = (HEADER, columns, ACTIONS, _actions(), SETTINGS, settings, EXPORT, keys, EVENTS)
    return "".join(each if isinstance(each, str) else "\n".join(each) + "\n" for each in parts)


def _actions() -> list[str]:
    rows = [(f"`{action}`", text, (GREYLISTING, action)) for action, text in MEANINGS.items()]
    rows.append((f"`{DROPPED}`", "`lost` entries are missing", (LOG, DROPPED)))
    rows.append(("others", "given by an embedding product", ("", "")))
    found = []
    for action, text, key in rows:
        event, signature, name, severity = formats.KINDS.get(key, formats.OTHER)
        names = f"`{event.name}` | `{event.id}` | `{signature}`: {name}"
        found.append(f"| {action} | {text} | {names} | {event.severity}, {severity} |")
    return found


def _shown(value: object) -> str:
    return f"`{str(value).lower() if isinstance(value, bool) else value}`" if value != "" else ""


if __name__ == "__main__":
    if sys.argv[1:] == ["--write"]:
        PAGE.write_text(page())
    else:
        sys.exit("usage: python -m docs.generators.logs_page --write")
