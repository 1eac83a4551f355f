"""The generator of docs/reference/mail-log.md, which it makes from the code of the mail log."""

from docs.generators.settings_page import meanings
from raftcluster.mail.greylist.reasons import REASONS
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

PAGE = ROOT / "docs" / "reference" / "mail-log.md"
TEMPLATE = """# Mail log formats

This page lists the fields, actions, settings and export formats of the mail log. To read or export the log, see
[Logs and reports](../mail/mail-log.md).

<!-- `./run docs` generates this page. -->

## Fields

`raftcluster logs --json` prints each entry as an object with these fields, and with the name of its node in `node`.
Empty fields are left out.

| field | meaning |
|---|---|
{fields}
| `spf` | The SPF result of a deferred mail, such as `pass` or `fail`, if the node had one. It is not exported. |

## Actions

| `action` | `category` | meaning |
|---|---|---|
{actions}

A program that embeds a node can write entries with further actions and categories.

A held message has an entry for each recipient. Its `client`, `client_name` and `helo` come from the `Received:` header
that Postfix has added, or its `client` from the program that called `hold`.

## Reasons

An entry of the category `greylisting` has one of these reasons. [Greylisting](../mail/greylisting.md) explains the
rules.

| `reason` | meaning |
|---|---|
{reasons}
| the code of an error | This error has kept the cluster from deciding. |

The setting `training` has no reason of its own. A mail that passes only because of that setting has the action
`Passed`, together with the reason and the `seconds_left` with which it would have been deferred. Only the
[report and postgrey's format](../mail/mail-log.md#the-greylisting-report) show such a mail with the reason `training`.

## Settings

Each host has its own settings. Change one with `raftcluster config set --local local/maillog/NAME VALUE`. The change
applies at once.

| name | default | meaning |
|---|---|---|
{settings}

## Names in the journal and in a SIEM

An exported entry has these names and severities, by its action.

| `action` | `RAFTCLUSTER_EVENT` | CEF signature | severity: syslog, CEF |
|---|---|---|---|
{names}

Entries of the quarantine share their names with those of programs. To select them, filter on the category
`quarantine`, which is `cat` in CEF.

## CEF

An entry is exported as a syslog message (RFC 5424) with the facility `mail`. Over TCP and TLS, messages are framed by
octet counting. The text of the message is in the Common Event Format (CEF). This example is one line, wrapped to fit
the page:

```
<21>1 2026-12-19T00:35:30.636975Z mx1.example.org raftcluster 20031 greylist-rejected [meta sequenceId="1"]
  [raftcluster@32473 sequence="1" node="52603a08-..." cluster="14d5fbf1-..."]
  CEF:0|raftcluster|raftcluster|2.0.0|greylist-rejected|Greylisting: first attempt rejected|3|rt=1797640530637
  src=192.0.2.7 suser=anna@example.net duser=box@example.org act=Rejected cat=greylisting reason=new ...
```

Values are cut at 1,000 bytes. If the message would still be too long for a receiver that takes 8 KiB, they are cut at
250 bytes.

| CEF key | field |
|---|---|
{keys}
"""
HELD = ("quarantine", "Held")
"""The category and the action of the quarantine's entries."""
MEANINGS = {
    (GREYLISTING, REJECTED): "A first attempt was deferred.",
    (GREYLISTING, NOT_VERIFIED): "An attempt before the end of the wait was deferred.",
    (GREYLISTING, VERIFIED): "The mail has passed after a wait, either its own or an earlier one.",
    (GREYLISTING, PASSED): "The mail has passed without a wait, as with lists, SPF, `training` or no quorum.",
    HELD: "The mail has entered the [quarantine](../mail/quarantine.md).",
    (LOG, DROPPED): "Entries are missing before this one. The field `lost` has their number.",
}
"""What each kind of entry means, by its category and its action."""


def page() -> str:
    """Return the text of docs/reference/mail-log.md."""
    fields = meanings(MailLogEntry)
    field_names = ("sequence", *(each for each in fields if each != "sequence"))
    defaults = MailLogSettings().values()
    tables = {
        "fields": [f"| `{name}` | {fields[name]} |" for name in field_names],
        "actions": [f"| `{action}` | `{category}` | {text} |" for (category, action), text in MEANINGS.items()],
        "reasons": [f"| `{reason}` | {wording.meaning} |" for reason, wording in REASONS.items()],
        "settings": [
            f"| `{name}` | {_shown(defaults[name])} | {meaning} |"
            for name, meaning in meanings(MailLogSettings).items()
        ],
        "names": _exported_names(),
        "keys": [
            f"| `{key}` | {each.meaning}{f'; `{key}Label` is `{each.label}`' if each.label else ''} |"
            for key, each in formats.CEF_KEYS.items()
        ],
    }
    return TEMPLATE.format_map({name: "\n".join(rows) for name, rows in tables.items()})


def _exported_names() -> list[str]:
    """Return the rows that say under which names each action is exported."""
    kinds = {f"`{action}`": formats.KINDS.get((category, action), formats.OTHER) for category, action in MEANINGS}
    kinds["an action of a program"] = formats.OTHER
    return [
        f"| {action} | `{event.name}` | `{signature}` | {event.severity}, {severity} |"
        for action, (event, signature, _, severity) in kinds.items()
    ]


def _shown(value: object) -> str:
    return f"`{str(value).lower() if isinstance(value, bool) else value}`" if value != "" else ""
