"""Formats a mail log entry for other programs: as CEF, a syslog message, or an event for the operating system's log.

CEF is ArcSight's Common Event Format, version 0 ("Implementing ArcSight Common Event Format (CEF)", revision 25):
`CEF:0|vendor|product|version|signature|name|severity|` and an extension of `key=value` pairs. The header escapes `|`
and `\\`, and a value escapes `=`, `\\` and line ends. Other characters that are not printable are replaced, so no value
can begin a line or a field.

The syslog message follows RFC 5424, 6. Unless postgrey's format is chosen, its text is the CEF line in UTF-8. It has no
byte order mark, because CEF parsers do not expect one. The entry's number appears twice: in `meta sequenceId`, which
wraps at 2147483647 (7.3.1), and in full in this project's own structured data element.

A busy node formats thousands of entries a second. The parts of a message that do not depend on the mail are therefore
built once and cached.

`./run docs` generates `docs/reference/mail-log.md` from the tables. All functions are pure.
"""

from _socket import AF_INET, AF_INET6, inet_ntop, inet_pton  # Importing pysyncobj breaks socket.inet_ntop.
from functools import lru_cache
from ipaddress import IPv6Address
from typing import Final, NamedTuple

from raftcluster.events.catalogue import SEVERITIES, Event, EventKind, Field
from raftcluster.events.system_log import ENTERPRISE, escaped, iso_time
from raftcluster.internal.utf8 import truncate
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
"""Length to which a value is truncated before it is escaped, as in CEF's own dictionary."""
SHORT_BYTES: Final = 250
"""Length to which values are truncated if the line would otherwise exceed `LINE_BYTES`."""
LINE_BYTES: Final = 7_000
"""Size of a line's key=value pairs above which the values are shortened. Receivers accept messages of 8 KiB."""
SYSLOG_FACILITY: Final = 2
"""The syslog facility `mail`."""
SEQUENCE_MAX: Final = 2_147_483_647
_HOST_CHARACTERS: Final = 255
_ACTION_BYTES: Final = 63
"""Maximum length of `act` in CEF's dictionary."""
_REPORTER_BYTES: Final = 100
"""Maximum length of `dvchost` in CEF's dictionary."""
_CACHE_SIZE: Final = 256
"""Size of the LRU caches of recurring message parts, which depend on the node, category, action and source."""
_MAPPED: Final = bytes(10) + b"\xff\xff"
"""Prefix of an IPv4-mapped IPv6 address, whose last four bytes are the IPv4 address."""


class Device(NamedTuple):
    """The node that wrote an entry."""

    node: str
    node_id: str
    cluster: str
    cluster_id: str
    version: str


class EntryKind(NamedTuple):
    """How one kind of entry is identified in the event log, in CEF and in syslog."""

    event: EventKind
    signature: str
    """The signature id in CEF, and MSGID in syslog."""
    name: str
    cef_severity: int
    """The severity in CEF, from 0 to 10."""


FIELDS: Final = tuple(name for name in MailLogEntry._fields if name not in ("time", "sequence"))
"""The fields of an entry that are included in its event for the operating system's log."""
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
"""Maps a category and an action to the kind of entry.

The ids never change and are never reused: filters depend on them.
"""
OTHER: Final = EntryKind(
    EventKind(
        "94a5d2e7-1f3c-4e86-b70d-8c5e2a6f9d13",
        "mail-protection",
        "notice",
        "{category}: " + _TEXT,
        "A decision by another mail protection in an embedding product.",
    ),
    "mail-protection",
    "Mail protection",
    5,
)


def kind(category: str, action: str) -> EntryKind:
    """Return the kind of an entry, or `OTHER` if it is not in `KINDS`, as for the quarantine or an application."""
    return KINDS.get((category, action), OTHER)


def event(entry: MailLogEntry, device: Device) -> Event:
    """Convert an entry to an event for the operating system's log."""
    fields: dict[str, Field] = {name: getattr(entry, name) for name in FIELDS}
    origin = device.cluster_id, device.cluster, device.node_id, device.node
    return Event(kind(entry.category, entry.action).event, entry.time, entry.sequence, *origin, fields)


# ---- CEF


class CefKey(NamedTuple):
    """Description of a CEF extension key, for the manual."""

    meaning: str
    label: str = ""


CEF_KEYS: Final = {
    "rt": CefKey("`time`, in milliseconds"),
    "src": CefKey("`client`, if it is an IPv4 address"),
    "c6a2": CefKey("`client`, if it is an IPv6 address", "Source IPv6 Address"),
    "shost": CefKey("`helo`"),
    "suser": CefKey("`sender`; `<>` when it is the null sender"),
    "duser": CefKey("`recipient`: that of RCPT TO"),
    "act": CefKey("`action`"),
    "cat": CefKey("`category`"),
    "reason": CefKey("`reason`"),
    "msg": CefKey("`subject`"),
    "flexString1": CefKey("as `cs5`", "Message-ID"),
    "dhost": CefKey("the node's name"),
    "deviceExternalId": CefKey("the node's id"),
    "sourceServiceName": CefKey("`source`"),
    "externalId": CefKey("`sequence`"),
    "cn1": CefKey("`seconds_left`", "Seconds left"),
    "cn2": CefKey("`lost`", "Entries lost"),
    "cs1": CefKey("the cluster's name", "Cluster"),
    "cs2": CefKey("`instance`", "SMTP transaction"),
    "cs3": CefKey("`client_name`", "Client name"),
    "cs4": CefKey("`yes` when `degraded`", "Degraded"),
    "cs5": CefKey("`message_id`", "Message-ID"),
    "cs6": CefKey("`client`, if it is not an address", "Client"),
    "dvchost": CefKey("the node's name, as the reporting device"),
}
"""The keys that `_extension` writes, in its order. A test compares the two."""


def cef_line(entry: MailLogEntry, device: Device) -> str:
    """Format an entry as CEF, without a line end."""
    extension = _extension(entry, device, VALUE_BYTES)
    if len(extension.encode()) > LINE_BYTES:
        extension = _extension(entry, device, SHORT_BYTES)
    return _cef_header(device, entry.category, entry.action) + extension


@lru_cache(maxsize=_CACHE_SIZE)
def _cef_header(device: Device, category: str, action: str) -> str:
    _, signature, name, severity = kind(category, action)
    fields = ("raftcluster", "raftcluster", device.version, signature, name, str(severity))
    return f"CEF:0|{'|'.join(map(_header_field, fields))}|"


def _extension(entry: MailLogEntry, device: Device, limit: int) -> str:
    """Return an entry's nonempty CEF key=value pairs.

    Values are truncated to `limit` bytes before they are escaped. `act` and `dvchost` have their own, lower limits.
    """
    decision, origin, cluster, reporter = _recurring_pairs(device, entry.category, entry.action, entry.source, limit)
    address = _address_pairs(entry.client)
    helo = entry.helo and f" shost={_value(entry.helo, limit)}"
    sender = entry.sender and f" suser={_value(entry.sender, limit)}"
    if not sender and entry.category == GREYLISTING:
        sender = " suser=<>"
    recipient = entry.recipient and f" duser={_value(entry.recipient, limit)}"
    reason = entry.reason and f" reason={_value(entry.reason, limit)}"
    subject = entry.subject and f" msg={_value(entry.subject, limit)}"
    message_id = entry.message_id and _value(entry.message_id, limit)
    flexible_id = message_id and f" flexString1={message_id} flexString1Label=Message-ID"
    custom_id = message_id and f" cs5={message_id} cs5Label=Message-ID"
    left = f" cn1={str(entry.seconds_left)[:limit]} cn1Label=Seconds left" if entry.seconds_left else ""
    lost = f" cn2={str(entry.lost)[:limit]} cn2Label=Entries lost" if entry.lost else ""
    instance = entry.instance and f" cs2={_value(entry.instance, limit)} cs2Label=SMTP transaction"
    name = entry.client_name and f" cs3={_value(entry.client_name, limit)} cs3Label=Client name"
    degraded = " cs4=yes cs4Label=Degraded" if entry.degraded else ""
    client = "" if address else entry.client and f" cs6={_value(entry.client, limit)} cs6Label=Client"
    return (
        f"rt={round(entry.time * 1000)}{address}{helo}{sender}{recipient}{decision}{reason}{subject}{flexible_id}"
        f"{origin} externalId={entry.sequence}{left}{lost}{cluster}{instance}{name}{degraded}{custom_id}{client}"
        f"{reporter}"
    )


@lru_cache(maxsize=_CACHE_SIZE)
def _recurring_pairs(device: Device, category: str, action: str, source: str, limit: int) -> tuple[str, str, str, str]:
    """Return the CEF key=value pairs that many entries share, as four strings for `_extension` to insert."""

    def pair(key: str, text: str, length: int = limit) -> str:
        return text and f" {key}={_value(text, length)}"

    return (
        pair("act", action, _ACTION_BYTES) + pair("cat", category),
        pair("dhost", device.node) + pair("deviceExternalId", device.node_id) + pair("sourceServiceName", source),
        device.cluster and f"{pair('cs1', device.cluster)} cs1Label=Cluster",
        pair("dvchost", device.node, _REPORTER_BYTES),
    )


def _address_pairs(client: str) -> str:
    """Return the CEF pairs for a client's IP address, or "" if `client` is not one.

    Receivers reject anything but an address in those keys.
    """
    text = client.partition("%")[0]
    try:
        packed = inet_pton(AF_INET6 if ":" in text else AF_INET, text)
    except OSError, ValueError:
        return ""
    if len(packed) == 4 or packed.startswith(_MAPPED):
        return f" src={inet_ntop(AF_INET, packed[-4:])}"
    address = inet_ntop(AF_INET6, packed)
    if "." in address:  # The C library spells `::102:304` in the obsolete form `::1.2.3.4`.
        address = str(IPv6Address(packed))
    return f" c6a2={address} c6a2Label=Source IPv6 Address"


def _value(text: str, limit: int) -> str:
    return _printable(text, limit).replace("\\", "\\\\").replace("=", "\\=").replace("\r", "\\r").replace("\n", "\\n")


def _header_field(text: str) -> str:
    return _printable(text).replace("\\", "\\\\").replace("|", "\\|").replace("\r", " ").replace("\n", " ")


def _printable(text: str, value_bytes: int = VALUE_BYTES) -> str:
    """Truncate a value and replace its unprintable characters. Line ends are left for the caller to handle."""
    if len(text) > value_bytes // 4:
        text = truncate(text, value_bytes, errors="replace")
    if text.isprintable():
        return text
    return "".join(char if char.isprintable() or char in "\r\n" else "?" for char in text)


# ---- syslog


def syslog_message(entry: MailLogEntry, device: Device, pid: int, *, as_postgrey: bool = False) -> bytes:
    """Format an entry as an RFC 5424 message. With `as_postgrey`, a greylisting entry has postgrey's text, not CEF."""
    priority, host, signature, ids = _recurring_fields(device, entry.category, entry.action)
    stamp = _stamp(entry.time)
    if as_postgrey and entry.category == GREYLISTING:
        return f"<{priority}>1 {stamp} {host} {PROGRAM} {pid} - - {postgrey_text(entry)}".encode()
    number = entry.sequence
    return (
        f"<{priority}>1 {stamp} {host} raftcluster {pid} {signature} "
        f'[meta sequenceId="{(number - 1) % SEQUENCE_MAX + 1}"][{ENTERPRISE} sequence="{number}" {ids}] '
        f"{cef_line(entry, device)}"
    ).encode()


_stamp: Final = lru_cache(maxsize=1)(iso_time)
"""Cached `iso_time`. Entries for mails that were checked together have the same time."""


@lru_cache(maxsize=_CACHE_SIZE)
def _recurring_fields(device: Device, category: str, action: str) -> tuple[str, str, str, str]:
    """Return a syslog message's priority, host, MSGID, and the parameters that identify the node and the cluster."""
    own = kind(category, action)
    priority = SYSLOG_FACILITY * 8 + SEVERITIES[own.event.severity]
    host = "".join(char for char in device.node if "!" <= char <= "~")[:_HOST_CHARACTERS] or "-"
    node = escaped(_printable(device.node_id))
    cluster = escaped(_printable(device.cluster_id))
    return str(priority), host, own.signature, f'node="{node}" cluster="{cluster}"'


def octet_counted(message: bytes) -> bytes:
    """Return the message framed for TCP or TLS: RFC 6587, 3.4.1; RFC 5425, 4.3."""
    return b"%d %s" % (len(message), message)
