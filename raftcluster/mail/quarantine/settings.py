"""The quarantine's settings, which hold for the whole cluster.

They are the row "settings" of the table `state`, which has those that were set. Without it, the defaults hold.

This module is pure: it uses no clock and does no input or output.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, Literal, NamedTuple

from raftcluster import codec
from raftcluster.codec import Value
from raftcluster.errors import Rejected
from raftcluster.internal.machine_parts import STATE
from raftcluster.machine import ReadTables, Tables
from raftcluster.mail.quarantine import limits

SETTINGS: Final = b"settings"
DAY_SECONDS: Final = 86_400
DEFAULT_RETENTION: Final = 30 * DAY_SECONDS
"""By default, a message is held for this many seconds."""
SHORTEST_RETENTION: Final = 3_600
"""A shorter retention is refused, because `retention=14` would mean seconds, and remove all held mail."""
LONGEST_RETENTION: Final = 365 * DAY_SECONDS
MOST_MESSAGES: Final = 1_000_000
"""The setting `messages` may be this high."""
EVICT_REMEDY: Final = "`raftcluster quarantine settings when_full=evict` lets the oldest messages give way"
"""This remedy works at every limit."""


class QuarantineSettings(NamedTuple):
    """The settings of the quarantine, which are the same on all nodes."""

    retention: int
    """The seconds for which a message is held, counted from its capture."""
    messages: int
    """The most messages that the cluster holds."""
    when_full: Literal["wait", "evict"]
    """At a limit, either new mail waits in the mail server's queue, or the oldest messages are evicted."""

    @property
    def envelope_bytes(self) -> int:
        """The most bytes that the envelopes of all messages may take together. It grows with the limit of messages."""
        return max(limits.QUARANTINE_BYTES, limits.QUARANTINE_BYTES * self.messages // limits.QUARANTINE_MESSAGES)

    def has_room(self, messages: int, envelope_bytes: int) -> bool:
        """Return True if the cluster may hold this many messages, with envelopes of this size."""
        return messages <= self.messages and envelope_bytes <= self.envelope_bytes


def default_settings() -> QuarantineSettings:
    """Return the settings of a cluster in which none was made."""
    return QuarantineSettings(DEFAULT_RETENTION, limits.QUARANTINE_MESSAGES, "wait")


def read_settings(tables: ReadTables) -> QuarantineSettings:
    """Return the present settings."""
    return default_settings()._replace(**codec.unpack(tables.get(STATE, SETTINGS) or codec.pack({})))


def write_settings(tables: Tables, changes: Mapping[str, Value]) -> None:
    """Store changes that `check_changes` has accepted. None restores a default."""
    made = codec.unpack(tables.get(STATE, SETTINGS) or codec.pack({})) | changes
    tables.put(STATE, SETTINGS, codec.pack({name: made[name] for name in sorted(made) if made[name] is not None}))


def check_changes(changes: Value) -> None:
    """Raise `Rejected` unless `changes` maps names of settings to valid values, or to None."""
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
    """Return valid changes as the command line takes them, such as `retention=14d when_full=evict`."""
    return " ".join(f"{name}={_describe_value(name, changes[name])}" for name in sorted(changes))


def _describe_value(name: str, value: Value) -> str:
    """Return the value of a setting as the command line takes it."""
    if value is None:
        return "null"
    if name == "retention":
        for unit, seconds in (("d", DAY_SECONDS), ("h", 3_600)):
            if value % seconds == 0:
                return f"{value // seconds}{unit}"
    return str(value)


def cluster_remedy(settings: QuarantineSettings) -> str:
    """Return the remedy for the cluster's limits. It begins with a command that makes room."""
    if settings.messages < MOST_MESSAGES:
        return f"`raftcluster quarantine settings messages={MOST_MESSAGES}` makes room and removes nothing"
    return f"{EVICT_REMEDY}; or else discard messages, or shorten the retention"
