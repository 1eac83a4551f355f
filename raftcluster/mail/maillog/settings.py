"""Settings of a node's mail log: keys below `local/maillog/`, which are not replicated.

This module is pure: it uses no clock and does no input or output.
"""

from collections.abc import Mapping
from dataclasses import asdict, dataclass, fields
from typing import Any, Final, Self
from urllib.parse import urlsplit

from raftcluster.codec import Value
from raftcluster.errors import Rejected
from raftcluster.internal import limits
from raftcluster.internal.arguments import is_address, spell_address, with_brackets

PREFIX: Final = "local/maillog/"
SYSTEM: Final = "system"
PORTS: Final = {"udp": 514, "tcp": 601, "tls": 6514}
"""Default port of each protocol.

UDP's is from RFC 5426, 3.3, and TLS's from RFC 5425, 4.1. RFC 6587 names none for TCP, so the port of the service
`syslog-conn` is used.
"""


@dataclass(frozen=True, slots=True)
class MailLogSettings:
    """The mail log's settings. The constructor raises `Rejected` for invalid values or combinations."""

    enabled: bool = True
    """Write the mail log."""
    file_bytes: int = 16 * limits.MIB
    """The size in bytes at which a new file is started. A new file is also started after a day."""
    keep_bytes: int = 256 * limits.MIB
    """The total size in bytes at which the oldest file is deleted. It must be at least twice `file_bytes`."""
    keep_days: int = 30
    """Days after which an entry is deleted, with the rest of its file."""
    export: str = ""
    """The receiver: `udp://HOST[:PORT]`, `tcp://HOST[:PORT]`, `tls://HOST[:PORT]`, or `system` for the journal or
    syslog of this host. If it is empty, nothing is exported.
    """
    export_ca: str = ""
    """For `tls`: a PEM file with the trusted certificates. Empty: those of the operating system."""
    export_certificate: str = ""
    """For `tls`: a PEM file with a client certificate."""
    export_key: str = ""
    """For `tls`: the unencrypted key of the client certificate, unless the same file contains it."""
    export_name: str = ""
    """For `tls`: the name in the receiver's certificate, if it is not HOST."""
    export_format: str = "cef"
    """`cef`, or `postgrey` for [programs that read its log](../mail/mail-log.md#programs-that-read-postgreys-log)."""

    def __post_init__(self) -> None:
        for field in fields(self):
            value = getattr(self, field.name)
            if type(value) is not type(field.default):
                raise _rejected(field.name, f"must be {_KINDS[type(field.default)]}, not {value!r:.80}")
        for name, (least, most) in _RANGES.items():
            if not least <= getattr(self, name) <= most:
                raise _rejected(name, f"must be between {least} and {most}, not {getattr(self, name)}")
        if self.export_format not in ("cef", "postgrey"):
            raise _rejected("export_format", f"must be cef or postgrey, not {self.export_format!r:.80}")
        if self.export:
            parse_receiver(self.export)
        if self.keep_bytes < 2 * self.file_bytes:
            raise _rejected("keep_bytes", f"{self.keep_bytes} is less than two files of file_bytes {self.file_bytes}")

    @classmethod
    def of(cls, values: Mapping[str, Value]) -> Self:
        """Build the settings from configuration keys and values. Raises `Rejected` for an unknown key or bad value."""
        named: dict[str, Any] = {}
        for key, value in values.items():
            name = key.removeprefix(PREFIX)
            if name not in NAMES:
                raise Rejected(
                    f"the mail log has no setting {name}", subject=key, remedy=f"it has {', '.join(sorted(NAMES))}"
                )
            named[name] = value
        return cls(**named)

    def export_settings(self) -> tuple[str, ...]:
        """Return the settings whose change requires a new export connection."""
        return tuple(value for name, value in self.values().items() if name.startswith("export"))

    def values(self) -> dict[str, Value]:
        """Return the settings by name."""
        return asdict(self)


NAMES: Final = frozenset(field.name for field in fields(MailLogSettings))
_KINDS: Final = {bool: "true or false", int: "a whole number", str: "a string"}
_RANGES: Final = {
    "file_bytes": (64 * limits.KIB, limits.GIB),
    "keep_bytes": (128 * limits.KIB, 1024 * limits.GIB),
    "keep_days": (1, 3_650),
}


def parse_receiver(export: str) -> tuple[str, tuple[str, int]]:
    """Return the protocol, host and port of the setting `export`. Raises `Rejected`."""
    if export == SYSTEM:
        return SYSTEM, ("", 0)
    try:
        parts = urlsplit(export)
        port = parts.port
    except ValueError:  # an invalid port or IPv6 address
        parts, port = urlsplit(""), None
    rest = (parts.path, parts.query, parts.fragment, parts.username)
    if parts.scheme not in PORTS or not parts.hostname or any(rest) or port == 0:
        remedy = "udp://HOST[:PORT], tcp://HOST[:PORT], tls://HOST[:PORT], or system"
        scheme, _, place = export.partition("://")
        if scheme in PORTS and (is_address(place) or with_brackets(place) != place):
            remedy = f"write {spell_address(place, f'{scheme}://')}"
        raise Rejected(f"cannot export to {export!r:.200}", subject="export", remedy=remedy)
    return parts.scheme, (parts.hostname, PORTS[parts.scheme] if port is None else port)


def _rejected(name: str, what: str) -> Rejected:
    return Rejected(f"{name} {what}", subject=PREFIX + name, remedy="see docs/reference/mail-log.md")
