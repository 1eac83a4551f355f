"""The quarantine's cluster-wide settings.

The row "settings" of the table `state` contains those that were set explicitly. For the others, the defaults apply.

This module is pure: it uses no clock and does no input or output.
"""

from collections.abc import Mapping
from typing import Final, Literal, NamedTuple

from raftcluster import codec
from raftcluster.codec import Value
from raftcluster.errors import Rejected
from raftcluster.internal.machines.machine_parts import STATE
from raftcluster.machine import ReadTables, Tables
from raftcluster.mail.quarantine import limits

SETTINGS: Final = b"settings"
DAY_SECONDS: Final = 86_400
DEFAULT_RETENTION: Final = 30 * DAY_SECONDS
"""Default time for which a message is held, in seconds."""
SHORTEST_RETENTION: Final = 3_600
"""Minimum retention. It guards against `retention=14`, which means 14 seconds and would remove the held mail."""
LONGEST_RETENTION: Final = 365 * DAY_SECONDS
MOST_MESSAGES: Final = 1_000_000
"""Maximum value of the `messages` setting."""
EVICT_REMEDY: Final = "`raftcluster quarantine settings when_full=evict` allows the oldest messages to be evicted"
"""The advice to enable eviction. It helps both at the cluster's limits and at a host's size limit."""


class QuarantineSettings(NamedTuple):
    """The settings of the quarantine, which are the same on all nodes."""

    retention: int
    """How long a message is held, in seconds from its capture."""
    messages: int
    """The maximum number of messages that the cluster holds."""
    when_full: Literal["wait", "evict"]
    """What happens at a limit: new mail waits in the mail server's queue, or the oldest messages are evicted."""

    @property
    def envelope_bytes(self) -> int:
        """The maximum total size of all envelopes, in bytes. It grows with the `messages` limit."""
        return max(limits.QUARANTINE_BYTES, limits.QUARANTINE_BYTES * self.messages // limits.QUARANTINE_MESSAGES)

    def has_room(self, messages: int, envelope_bytes: int) -> bool:
        """Return True if the cluster may hold this many messages, with envelopes of this size."""
        return messages <= self.messages and envelope_bytes <= self.envelope_bytes


def default_settings() -> QuarantineSettings:
    """Return the default settings."""
    return QuarantineSettings(DEFAULT_RETENTION, limits.QUARANTINE_MESSAGES, "wait")


def read_settings(tables: ReadTables) -> QuarantineSettings:
    """Return the current settings."""
    return default_settings()._replace(**codec.unpack(tables.get(STATE, SETTINGS) or codec.pack({})))


def write_settings(tables: Tables, changes: Mapping[str, Value]) -> None:
    """Store changes that `check_changes` has accepted. None restores a default."""
    made = codec.unpack(tables.get(STATE, SETTINGS) or codec.pack({})) | changes
    tables.put(STATE, SETTINGS, codec.pack({name: made[name] for name in sorted(made) if made[name] is not None}))


def check_changes(changes: Value) -> None:
    """Raise `Rejected` unless `changes` is a non-empty dict that maps names of settings to valid values or to None."""
    if type(changes) is not dict or not changes:
        raise Rejected("no setting is given", subject="settings", remedy="give one such as retention=14d")
    for name, value in changes.items():
        match name:
            case "retention":
                is_valid = type(value) is int and SHORTEST_RETENTION <= value <= LONGEST_RETENTION
                remedy = "give 1h to 365d, such as 14d; a number without a unit means seconds"
            case "messages":
                is_valid = type(value) is int and 1 <= value <= MOST_MESSAGES
                remedy = f"give a whole number from 1 to {MOST_MESSAGES}"
            case "when_full":
                is_valid = value in ("wait", "evict")
                remedy = "give wait or evict"
            case _:
                raise Rejected(
                    f"there is no quarantine setting {name!a:.80}",
                    subject="settings",
                    remedy="give retention, messages or when_full; a host's size is `serve --quarantine-size`",
                )
        if value is not None and not is_valid:
            raise Rejected(f"the setting {name} cannot be {value!a:.80}", subject=name, remedy=remedy)


def describe_changes(changes: Mapping[str, Value]) -> str:
    """Format valid changes in command-line syntax, such as `retention=14d when_full=evict`."""
    return " ".join(f"{name}={_describe_value(name, changes[name])}" for name in sorted(changes))


def _describe_value(name: str, value: Value) -> str:
    """Format the value of a setting in command-line syntax."""
    if value is None:
        return "null"
    if name == "retention":
        for unit, seconds in (("d", DAY_SECONDS), ("h", 3_600)):
            if value % seconds == 0:
                return f"{value // seconds}{unit}"
    return str(value)


def cluster_remedy(settings: QuarantineSettings) -> str:
    """Return the remedy for reaching the cluster's limits: raise the message limit if possible, or else evict."""
    if settings.messages < MOST_MESSAGES:
        return f"`raftcluster quarantine settings messages={MOST_MESSAGES}` makes room and removes nothing"
    return f"{EVICT_REMEDY}; or else discard messages, or shorten the retention"
