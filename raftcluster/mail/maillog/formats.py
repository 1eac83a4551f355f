"""A mail log entry in the formats of other programs: CEF, a syslog message, an event of the operating system's log.

CEF is ArcSight's Common Event Format, version 0 ("Implementing ArcSight Common Event Format (CEF)", revision 25):
`CEF:0|vendor|product|version|signature|name|severity|` and an extension of `key=value` pairs. The header escapes `|`
and `\\`, and a value escapes `=`, `\\` and line ends. Other characters that are not printable are replaced, so no value
can begin a line or a field.

The syslog message follows RFC 5424, 6; its text is the CEF line in UTF-8 without a byte order mark, which parsers of
CEF expect. The entry's number is in `meta sequenceId`, which wraps at 2147483647 (7.3.1), and unwrapped in an element
of this project.

`docs/reference/mail-log.md` is generated from the tables: `./run docs`. Pure.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import lru_cache
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import Final, NamedTuple

from raftcluster.events.catalogue import SEVERITIES, Event, EventKind, Field
from raftcluster.events.system_log import ENTERPRISE, escaped, iso_time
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
from raftcluster.mail.maillog.postgrey import PROGRAM, postgrey_text

VALUE_BYTES: Final = 1_000
"""The longest value before it is escaped, as in CEF's own dictionary ..."""
SHORT_BYTES: Final = 250
"""... and in lines that would be longer than `LINE_BYTES` otherwise."""
LINE_BYTES: Final = 7_000
"""Receivers accept messages of 8 KiB."""
SYSLOG_FACILITY: Final = 2
"""mail"""
SEQUENCE_MAX: Final = 2_147_483_647
_HOST_CHARACTERS: Final = 255


class Device(NamedTuple):
    """The node that wrote an entry."""

    node: str
    node_id: str
    cluster: str
    cluster_id: str
    version: str


class EntryKind(NamedTuple):
    """The names of one kind of entries."""

    event: EventKind
    signature: str
    """The signature id in CEF, and MSGID in syslog."""
    name: str
    cef_severity: int
    """0 to 10."""


FIELDS: Final = tuple(name for name in MailLogEntry._fields if name not in ("time", "sequence"))
"""The fields of an entry's event."""
_TEXT: Final = "{action}: {client} ({helo}) from <{sender}> to <{recipient}>, {reason}"

KINDS: Final = {
    (GREYLISTING, REJECTED): EntryKind(
        EventKind(
            "6b0e6a0c-8f5d-4c1b-9a2e-0d6a5b1f7e31",
            "mail-rejected",
            "notice",
            _TEXT,
            "A first attempt was deferred.",
        ),
        "greylist-rejected",
        "Greylisting: first attempt rejected",
        3,
    ),
    (GREYLISTING, NOT_VERIFIED): EntryKind(
        EventKind(
            "0a4d3b57-5d0e-4e5b-8a55-7f1f3c2a9c64",
            "mail-not-verified",
            "notice",
            _TEXT,
            "An attempt before the end of the wait was deferred.",
        ),
        "greylist-not-verified",
        "Greylisting: attempt before its time rejected",
        3,
    ),
    (GREYLISTING, VERIFIED): EntryKind(
        EventKind(
            "c1f4a9de-27ab-4f0e-b1a6-63d0f8e4a2b5",
            "mail-verified",
            "info",
            _TEXT,
            "The mail passed after a wait, now or earlier.",
        ),
        "greylist-verified",
        "Greylisting: verified",
        1,
    ),
    (GREYLISTING, PASSED): EntryKind(
        EventKind(
            "5e9d7c18-3b64-4d0a-8c7f-91b2e6f0d3a8",
            "mail-passed",
            "info",
            _TEXT,
            "The mail passed without a wait.",
        ),
        "greylist-passed",
        "Greylisting: passed without waiting",
        1,
    ),
    (LOG, DROPPED): EntryKind(
        EventKind(
            "e27b8f40-6c1d-4b9e-a5d3-2f80c47e1b96",
            "mail-log-dropped",
            "warning",
            "{lost} entries of the mail log are missing: {reason}",
            "Entries of the mail log are missing.",
        ),
        "log-dropped",
        "Mail log: entries are missing",
        7,
    ),
}
"""By category and action. The ids never change and are never reused: filters depend on them."""
OTHER: Final = EntryKind(
    EventKind(
        "94a5d2e7-1f3c-4e86-b70d-8c5e2a6f9d13",
        "mail-protection",
        "notice",
        "{category}: " + _TEXT,
        "Another protection of an embedding product has decided.",
    ),
    "mail-protection",
    "Mail protection",
    5,
)


def kind(entry: MailLogEntry) -> EntryKind:
    """`OTHER` for the categories of embedding products."""
    return KINDS.get((entry.category, entry.action), OTHER)


def event(entry: MailLogEntry, device: Device) -> Event:
    """The entry for the operating system's event log."""
    fields: dict[str, Field] = {name: getattr(entry, name) for name in FIELDS}
    origin = device.cluster_id, device.cluster, device.node_id, device.node
    return Event(kind(entry).event, entry.time, entry.sequence, *origin, fields)


# ---- CEF


class CefKey(NamedTuple):
    """A key of the extension."""

    meaning: str
    value: Callable[[MailLogEntry, Device], str]
    """Keys with an empty value are left out."""
    label: str = ""
    length: int = VALUE_BYTES
    """The limit in CEF's dictionary, where it is lower."""


def _address(client: str, version: int) -> str:
    """Empty unless the client has an address of that IP version: receivers refuse other values in these keys."""
    address = _parse(client)
    return str(address) if address and address.version == version else ""


@lru_cache(maxsize=1)  # Three keys of an entry ask for it.
def _parse(client: str) -> IPv4Address | IPv6Address | None:
    try:
        address = ip_address(client.partition("%")[0])
    except ValueError:
        return None
    return address.ipv4_mapped or address if isinstance(address, IPv6Address) else address


CEF_KEYS: Final = {
    "rt": CefKey("`time`, in milliseconds", lambda entry, _: str(round(entry.time * 1000))),
    "src": CefKey("`client`, if it is an IPv4 address", lambda entry, _: _address(entry.client, 4)),
    "c6a2": CefKey(
        "`client`, if it is an IPv6 address", lambda entry, _: _address(entry.client, 6), "Source IPv6 Address"
    ),
    "shost": CefKey("`helo`", lambda entry, _: entry.helo),
    "suser": CefKey(
        "`sender`; `<>` when it is the null sender",
        lambda entry, _: entry.sender or ("<>" if entry.category == GREYLISTING else ""),
    ),
    "duser": CefKey("`recipient`: that of RCPT TO", lambda entry, _: entry.recipient),
    "act": CefKey("`action`", lambda entry, _: entry.action, length=63),
    "cat": CefKey("`category`", lambda entry, _: entry.category),
    "reason": CefKey("`reason`", lambda entry, _: entry.reason),
    "msg": CefKey("`subject`", lambda entry, _: entry.subject),
    "flexString1": CefKey("as `cs5`", lambda entry, _: entry.message_id, "Message-ID"),
    "dhost": CefKey("the node's name", lambda _, device: device.node),
    "deviceExternalId": CefKey("the node's id", lambda _, device: device.node_id),
    "sourceServiceName": CefKey("`source`", lambda entry, _: entry.source),
    "externalId": CefKey("`sequence`", lambda entry, _: str(entry.sequence)),
    "cn1": CefKey("`seconds_left`", lambda entry, _: str(entry.seconds_left or ""), "Seconds left"),
    "cn2": CefKey("`lost`", lambda entry, _: str(entry.lost or ""), "Entries lost"),
    "cs1": CefKey("the cluster's name", lambda _, device: device.cluster, "Cluster"),
    "cs2": CefKey("`instance`", lambda entry, _: entry.instance, "SMTP transaction"),
    "cs3": CefKey("`client_name`", lambda entry, _: entry.client_name, "Client name"),
    "cs4": CefKey("`yes` when `degraded`", lambda entry, _: "yes" if entry.degraded else "", "Degraded"),
    "cs5": CefKey("`message_id`", lambda entry, _: entry.message_id, "Message-ID"),
    "cs6": CefKey(
        "`client`, if it is no address", lambda entry, _: "" if _parse(entry.client) else entry.client, "Client"
    ),
    "dvchost": CefKey("the node's name, as the reporting device", lambda _, device: device.node, length=100),
}


def cef_line(entry: MailLogEntry, device: Device) -> str:
    """The entry in CEF, without a line end."""
    _, signature, name, severity = kind(entry)
    header = "|".join(map(_header, ("raftcluster", "raftcluster", device.version, signature, name, str(severity))))
    extension = " ".join(_pairs(entry, device, VALUE_BYTES))
    if len(extension.encode("utf-8", "replace")) > LINE_BYTES:
        extension = " ".join(_pairs(entry, device, SHORT_BYTES))
    return f"CEF:0|{header}|{extension}"


def _pairs(entry: MailLogEntry, device: Device, value_bytes: int) -> Iterator[str]:
    for key, (_, value, label, length) in CEF_KEYS.items():
        if text := value(entry, device):
            text = _printable(text, min(length, value_bytes)).replace("\\", "\\\\").replace("=", "\\=")
            text = text.replace("\r", "\\r").replace("\n", "\\n")
            yield f"{key}={text}"
            if label:
                yield f"{key}Label={label}"


def _header(text: str) -> str:
    return _printable(text).replace("\\", "\\\\").replace("|", "\\|").replace("\r", " ").replace("\n", " ")


def _printable(text: str, value_bytes: int = VALUE_BYTES) -> str:
    """A truncated value with replacements for what is not printable; its line ends are left to the caller."""
    if len(text) > value_bytes // 4 and len(data := text.encode("utf-8", "replace")) > value_bytes:
        text = data[:value_bytes].decode("utf-8", "ignore")
    if text.isprintable():
        return text
    return "".join(sign if sign.isprintable() or sign in "\r\n" else "?" for sign in text)


# ---- syslog


def syslog_message(entry: MailLogEntry, device: Device, pid: int, *, as_postgrey: bool = False) -> bytes:
    """The entry as an RFC 5424 message."""
    own = kind(entry)
    priority = SYSLOG_FACILITY * 8 + SEVERITIES[own.event.severity]
    stamp = iso_time(entry.time)
    host = "".join(sign for sign in device.node if "!" <= sign <= "~")[:_HOST_CHARACTERS] or "-"
    if as_postgrey and entry.category == GREYLISTING:
        return f"<{priority}>1 {stamp} {host} {PROGRAM} {pid} - - {postgrey_text(entry)}".encode()
    node, cluster = escaped(_printable(device.node_id)), escaped(_printable(device.cluster_id))
    number = entry.sequence
    data = f'[meta sequenceId="{(number - 1) % SEQUENCE_MAX + 1}"]'
    data += f'[{ENTERPRISE} sequence="{number}" node="{node}" cluster="{cluster}"]'
    head = f"<{priority}>1 {stamp} {host} raftcluster {pid} {own.signature}"
    return f"{head} {data} {cef_line(entry, device)}".encode("utf-8", "replace")


def octet_counted(message: bytes) -> bytes:
    """The message framed for TCP or TLS: RFC 6587, 3.4.1; RFC 5425, 4.3."""
    return b"%d %s" % (len(message), message)
