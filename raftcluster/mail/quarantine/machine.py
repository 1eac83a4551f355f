"""The quarantine's state machine: captured messages, and the release to each of their recipients.

Tables
    messages  id -> [envelope, digest, size, reference, reason, lifetime, node, seal]: never changes
    states    id -> [captured, expires, delivered recipients, bytes]
    releases  id + number (2, big endian) -> the fields of `Release` after the number; no row while it is held
    expiries  expires (8) + id -> ""
    state     "token" -> the last claim's token; "count", "bytes" of all messages; "settings": see `settings`;
              "retention" -> the id up to which a changed retention was applied, while that is under way;
              "hand-over" -> `HandOver`; "keeper " + id -> the id of the node that keeps the message (see `division`);
              "deleted " + id -> the former expiry (8) of a discarded or evicted message; "deletions" -> their number
    acts      the `trail` of releases and discards: see `QuarantineAuditEntry`

Commands
    ["capture", id, envelope, digest, size, reference, reason, lifetime ms, node, seal] -> [captured, expires]
    ["claim", id, number, node id, node name, author, ms]                               -> [token, until]
    ["claim-again", the arguments of "claim", the token of the last claim]              -> [token, until]
    ["export", id, author, node name]                                                   -> None: it is only audited
    ["finish", id, number, token, whether it was delivered, detail, author, node name]  -> False on a second delivery
    ["discard", id, author, node name]                                                  -> whether it was there
    ["discard-many", ids, author, node name, reason]                                    -> [discarded, claimed ids]
    ["evict", ids, node name]                                                           -> the ids that are gone
    ["settings", changes, author, node name, reason]                                    -> None
    ["hand-over", node id, node name]                                                   -> the time at which it began
    ["end-hand-over", node id, that time, whether it is complete or else canceled]      -> None
    ["keep", node id, ids]                                                              -> None: the first claim wins
    ["merge", [`RecordCopy`, ...], node name]                                           -> [expired ids, taken ids]

`merge` adds the records of another cluster, with their expiry times. It neither evicts nor refuses for lack of room,
because their mail has been acknowledged. If a message is already here, it gets the copy's deliveries and the later
expiry. A copy whose id is taken by a different message is left out. So is, like an expired one, the copy of a message
that this cluster has discarded or evicted.

`claim-again` can also move a recipient from delivered to claimed, provided that no other claim was made since the one
that it names. The recipient then counts as not having the message until this claim delivers it.

States of a release: held -> claimed -> delivered | failed; failed -> claimed; claimed -> claimed again once `until` has
passed. At most one claim on a recipient is valid at any time, and each token is greater than all earlier ones. Only the
holder of the claim may report `failed`. `delivered` is a fact, so it may be reported even while another node holds a
later claim. After that, only `claim-again` can claim the recipient. If both nodes delivered, `deliveries` is 2. A
message outlives every claim on it.

A full quarantine rejects new messages, unless the settings allow it to evict the oldest. A message with the default
lifetime is held according to the `retention` setting. When that setting changes, subsequent ticks give each such
message its new expiry, oldest first.

This module is pure: it uses no clock and does no input or output.
"""

import hmac
from collections.abc import Iterable, Mapping, Sequence
from struct import Struct
from typing import Final, Literal, NamedTuple

from raftcluster import codec
from raftcluster.codec import Value
from raftcluster.errors import Rejected, TryAgain
from raftcluster.internal import limits as core_limits
from raftcluster.internal.error_classes import try_again
from raftcluster.internal.limits import KIB
from raftcluster.internal.machines.confinement import has_consistent_results, has_safe_defaults, has_strict_guarantees
from raftcluster.internal.machines.feature_gate import GatedMachine
from raftcluster.internal.machines.machine_parts import (
    NUMBER,
    STATE,
    check_counter,
    check_marker,
    check_row,
    check_text,
    put_number,
    read_number,
)
from raftcluster.machine import ReadTables, Tables
from raftcluster.mail import trail
from raftcluster.mail.quarantine import limits
from raftcluster.mail.quarantine.envelope import Envelope
from raftcluster.mail.quarantine.features import FEATURES
from raftcluster.mail.quarantine.rules import (
    AlreadyDelivered,
    Claimed,
    ClaimLost,
    NoSuchRecipient,
    QuarantineFull,
    UnknownMessage,
    check_envelope,
)
from raftcluster.mail.quarantine.settings import (
    DEFAULT_RETENTION,
    SETTINGS,
    QuarantineSettings,
    check_changes,
    describe_changes,
    read_settings,
    write_settings,
)
from raftcluster.mail.trail import ACTS

QUARANTINE_REFERENCE_BYTES: Final = 1 * KIB
"""Maximum length of the reference that locates a message in its store."""
QUARANTINE_MAX_SECONDS: Final = 365 * 86_400.0
"""Maximum lifetime of a held message: one year."""
QUARANTINE_KEY_BYTES: Final = 32
"""Minimum length of the HMAC key that seals records. RFC 2104, 3 advises at least the length of the digest."""
QUARANTINE_CLAIM_MAX_SECONDS: Final = 3_600.0
"""Maximum duration of a claim: one hour."""


NAME: Final = "quarantine"
MESSAGES: Final = "messages"
STATES: Final = "states"
RELEASES: Final = "releases"
EXPIRIES: Final = "expiries"
SWEEP_ROWS: Final = 1_000  # Rows removed per tick. A message is always removed as a whole.
BATCH_MESSAGES: Final = 250
"""Maximum number of messages that one command or tick discards, evicts, or assigns a new expiry time to."""
SINGLE_ENTRIES: Final = 20
"""Maximum number of messages in a bulk discard that still gets one audit entry per message.

A larger discard gets a single entry, so that it does not crowd other entries out of the trail.
"""
RETENTION: Final = b"retention"
"""Key of the row in `state` that exists while a changed retention is being applied."""
HAND_OVER_MS: Final = 120_000
"""How long a member captures nothing, in case its removal is neither completed nor canceled."""

DELETIONS_MAX: Final = 1_000_000
"""Maximum number of deleted messages whose ids are remembered, in about 50 MB. The oldest are dropped first."""

_DELETED: Final = b"deleted "
_DELETIONS: Final = b"deletions"
_HAND_OVER: Final = b"hand-over"
_KEEPER: Final = b"keeper "
_TOKEN: Final = b"token"
_COUNT: Final = b"count"
_BYTES: Final = b"bytes"
_RECIPIENT: Final = Struct(">H")
ID_BYTES: Final = 16
DIGEST_BYTES: Final = 32
SEAL_BYTES: Final = 32
_RELEASE_FIELDS: Final = (int, str, int, str, str, str, int, int, int, int, str, int)
_CONTEXT: Final = "raftcluster quarantine 1"

AUDIT_KINDS: Final = ("claimed", "delivered", "failed", "discarded")
RELEASE_AUDIT_KINDS: Final = ("reopened", "exported")
"""Kinds of audit entries for the commands `claim-again` and `export`."""
UPKEEP_AUDIT_KINDS: Final = ("discarded-many", "evicted", "settings")
"""Kinds of audit entries for bulk operations and for settings changes."""
_Origin = tuple[str, str, int, str]
"""Origin of an audit entry: author, node, time, and the SMTP server's answer or the reason."""


class Content(NamedTuple):
    """The immutable fields of a held message's record, which are set at capture and covered by its seal."""

    id: bytes
    envelope: list[Value]
    """The result of `Envelope.values()`."""
    digest: bytes
    """SHA-256 of the message."""
    size: int
    """Size of the message in bytes."""
    reference: str
    """The name under which the application stores the message. With `serve --quarantine`, it is the id in hex."""
    reason: str
    """Human-readable reason why the message is held."""
    lifetime: int
    """How long the message is held, in milliseconds from its capture.

    If it equals `DEFAULT_RETENTION`, the `retention` setting applies instead.
    """
    node: str
    """The name of the capturing node."""

    def seal(self, key: bytes) -> bytes:
        """Return the HMAC-SHA-256 of all fields (RFC 2104)."""
        return hmac.digest(key, codec.pack([_CONTEXT, *self]), "sha256")

    def is_sealed(self, seal: bytes, keys: Sequence[bytes]) -> bool:
        """Return True if `seal` was computed from these fields with one of `keys`."""
        return any(hmac.compare_digest(self.seal(key), seal) for key in keys)

    def check(self) -> Envelope:
        """Check the fields, and return the envelope. Raises `Rejected` when a field is invalid."""
        check_bytes("id", self.id, ID_BYTES)
        check_bytes("digest", self.digest, DIGEST_BYTES)
        if type(self.size) is not int or not 0 <= self.size <= limits.QUARANTINE_MESSAGE_BYTES:
            most = limits.QUARANTINE_MESSAGE_BYTES
            raise Rejected(f"a message of {self.size!a:.40} bytes, at most {most} are kept", subject="size")
        check_text("reference", self.reference, QUARANTINE_REFERENCE_BYTES, empty=False)
        check_text("reason", self.reason, limits.QUARANTINE_REASON_BYTES)
        check_text("node", self.node, core_limits.NAME_BYTES)
        most = int(QUARANTINE_MAX_SECONDS * 1000)
        if type(self.lifetime) is not int or not 1_000 <= self.lifetime <= most:
            raise Rejected(f"a message is kept 1000 to {most} ms, not {self.lifetime!a:.40}", subject="lifetime")
        return check_envelope(self.envelope)


class Release(NamedTuple):
    """The state of a message's release to one recipient. Times are cluster time in milliseconds."""

    number: int
    state: Literal["held", "claimed", "delivered", "failed"] = "held"
    token: int = 0
    """Token of the last claim; 0 before the first."""
    node_id: str = ""
    node: str = ""
    """The claiming node's name."""
    author: str = ""
    """The operator who asked for the release."""
    since: int = 0
    """When the release entered this state."""
    until: int = 0
    """When the claim expires; 0 unless the state is `claimed`."""
    claims: int = 0
    """The number of claims so far."""
    deliveries: int = 0
    """The number of reported deliveries. DESIGN.md explains when it can exceed 1."""
    detail: str = ""
    """The SMTP server's answer, or the error message of a failed delivery."""
    delivered_by: int = 0
    """Token of the claim that moved this release to `delivered`, or 0. `claim-again` resets it to 0."""


class MessageState(NamedTuple):
    """A row of the `states` table. Times are cluster time in milliseconds."""

    captured: int
    expires: int
    delivered: int
    size: int
    """The size of the record in bytes."""

    @classmethod
    def of(cls, row: bytes) -> MessageState:
        """Unpack a row."""
        return cls(*codec.unpack(row))


class HeldMessage(NamedTuple):
    """A message in the quarantine. Times are cluster time in milliseconds."""

    content: Content
    seal: bytes
    captured: int
    expires: int
    delivered: int
    """The number of recipients to which the message was delivered."""
    bytes: int
    """The size of the message's row in the `messages` table, which holds its content and its seal."""

    @property
    def envelope(self) -> Envelope:
        """The envelope as captured."""
        return Envelope.of(self.content.envelope)


class RecordCopy(NamedTuple):
    """The record of a message that another cluster has held. See the command `merge`."""

    content: list[Value]
    """The fields of `Content`."""
    seal: bytes
    captured: int
    expires: int
    releases: list[Value]
    """The fields of each `Release` that is delivered or has failed."""

    @property
    def id(self) -> bytes:
        """The message's id."""
        return bytes(self.content[0])


class QuarantineAuditEntry(NamedTuple):
    """An audit trail entry: a step of a release, an export, a discard, an eviction, or a settings change.

    A release has one entry for its claim and one for its outcome. An entry for many messages has the id of the newest
    message in `message`, and the number of messages in `deliveries`. An entry for a settings change has no id, and has
    the changes as text in `address`.
    """

    number: int
    what: str
    """One of `AUDIT_KINDS`, `RELEASE_AUDIT_KINDS` or `UPKEEP_AUDIT_KINDS`."""
    message: bytes
    """The message's id."""
    recipient: int
    """The recipient's number, from 1; 0 for all of them."""
    address: bytes
    """The recipient's address as captured; empty for all."""
    author: str
    node: str
    """The name of the node that proposed the command."""
    time: int
    """Cluster time in milliseconds."""
    deliveries: int
    """The number of deliveries to this recipient that were reported so far.

    In the entry for a discarded message, this is the number of recipients to which the message was delivered.
    """
    detail: str
    """The SMTP server's answer, or the reason for the action."""


class HandOver(NamedTuple):
    """The pause in which a member that is being removed captures nothing. Times are cluster time in milliseconds."""

    node_id: str
    node: str
    since: int
    until: int
    is_complete: bool
    """Whether the other members have all files that this member had when the pause began."""


class QuarantineMachine(GatedMachine):
    """The `raftcluster.machine.StateMachine` that applies the quarantine's commands."""

    name = NAME
    schema = 2
    features = FEATURES
    tables = (MESSAGES, STATES, RELEASES, EXPIRIES, STATE, ACTS)
    _closing_verbs = ("finish", "keep")

    def apply(self, command: Value, tables: Tables, time: int) -> Value:
        """Apply one of the commands listed in the module's docstring."""
        match self.gate.command(NAME, command):
            case ["capture", *fields] if len(fields) == len(Content._fields) + 1:
                content, seal = Content(*fields[:-1]), fields[-1]
                content.check()
                check_bytes("seal", seal, SEAL_BYTES)
                if has_safe_defaults():
                    self._check_not_leaving(tables, time, content.node)
                return _capture(tables, time, content, seal)
            case ["claim", message_id, number, node_id, node, author, milliseconds]:
                check_text("node", node_id, core_limits.NAME_BYTES)
                _check_origin(node=node, author=author)
                check_claim(milliseconds)
                claim = Release(number, "claimed", 0, node_id, node, author, time, time + milliseconds)
                return _claim(tables, read_message(tables, time, message_id), claim)
            case ["claim-again", message_id, number, node_id, node, author, milliseconds, int(last_token)]:
                check_text("node", node_id, core_limits.NAME_BYTES)
                _check_origin(node=node, author=author)
                check_claim(milliseconds)
                claim = Release(number, "claimed", 0, node_id, node, author, time, time + milliseconds)
                _reopen(tables, read_message(tables, time, message_id), claim, last_token)
                return _claim(tables, read_message(tables, time, message_id), claim)
            case ["export", message_id, author, node]:
                _check_origin(author=author, node=node)
                read_message(tables, time, message_id)
                _append_audit(tables, ("exported", message_id, 0, b"", author, node, time, 0, ""))
                return None
            case ["finish", message_id, number, token, bool(delivered), detail, author, node]:
                check_text("detail", detail, limits.QUARANTINE_REASON_BYTES)
                _check_origin(author=author, node=node)
                message = read_message(tables, time, message_id)
                return _finish(tables, message, number, token, delivered, (author, node, time, detail))
            case ["discard", message_id, author, node]:
                _check_origin(author=author, node=node)
                return _discard(tables, time, message_id, author, node)
            case ["discard-many", list(message_ids), author, node, reason]:
                _check_origin(author=author, node=node)
                check_text("reason", reason, limits.QUARANTINE_REASON_BYTES)
                return _discard_many(tables, message_ids, (author, node, time, reason))
            case ["evict", list(message_ids), node]:
                _check_origin(node=node)
                return _evict_for_host(tables, time, message_ids, node)
            case ["settings", changes, author, node, reason]:
                _check_origin(author=author, node=node)
                check_text("reason", reason, limits.QUARANTINE_REASON_BYTES)
                _configure(tables, changes, (author, node, time, reason))
                return None
            case ["hand-over", node_id, node]:
                _check_origin(node_id=node_id, node=node)
                if has_strict_guarantees():
                    self._check_only_hand_over(tables, time, node_id)
                _put_hand_over(tables, HandOver(node_id, node, time, time + HAND_OVER_MS, is_complete=False))
                return time
            case ["end-hand-over", node_id, since, bool(is_complete)]:
                _end_hand_over(tables, time, node_id, since, is_complete)
                return None
            case ["keep", node_id, list(message_ids)] if self.gate.is_dismantled():
                _check_origin(node_id=node_id)
                _keep(tables, node_id, message_ids)
                return None
            case ["merge", list(copies), node]:
                _check_origin(node=node)
                self._check_not_leaving(tables, time, node)
                return _merge(tables, time, copies)
            case _:
                raise Rejected("malformed or unknown quarantine command", subject=NAME)

    def _check_not_leaving(self, tables: ReadTables, time: int, node: str) -> None:
        """Raise `TryAgain` if the member `node` is handing over its messages. A successor of the same name is not."""
        pause = read_hand_over(tables)
        if pause is None or pause.node != node or time >= pause.until:
            return
        if self.gate.member_named(node) in (pause.node_id, ""):  # Its last captures may arrive after its removal.
            raise TryAgain(f"{node} is being removed, and holds no new mail", subject=node, remedy="try again later")

    def _check_only_hand_over(self, tables: ReadTables, time: int, node_id: str) -> None:
        """Raise `TryAgain` while another member hands over its messages. Each might count on the other's copies."""
        pause = read_hand_over(tables)
        if pause is None or pause.node_id == node_id or time >= pause.until:
            return
        if self.gate.member_named(pause.node) == pause.node_id:
            raise try_again("change-under-way", f"{pause.node} is being removed", subject=pause.node)

    def tick(self, tables: Tables, time: int) -> None:
        """Apply a changed retention to the next batch of messages, and remove expired messages."""
        if (after := tables.get(STATE, RETENTION)) is not None:
            _apply_retention(tables, time, after)
        rows = 0
        for key, _ in tables.scan(EXPIRIES, stop=NUMBER.pack(time + 1), limit=SWEEP_ROWS):
            rows += _remove(tables, key[NUMBER.size :])
            if rows >= SWEEP_ROWS:
                return

    def inspect(self, table: str, key: bytes, value: bytes) -> None:
        """See `raftcluster.machine.Inspectable`."""
        if table == MESSAGES:
            *fields, seal = codec.unpack(value)
            Content(key, *fields).check()
            check_bytes("seal", seal, SEAL_BYTES)
        elif table == STATES:
            check_bytes("id", key, ID_BYTES)
            check_row(codec.unpack(value), int, int, int, int)
        elif table == RELEASES:
            check_bytes("id and number", key, ID_BYTES + _RECIPIENT.size)
            release = Release(0, *codec.unpack(value))
            check_row(release, *_RELEASE_FIELDS)
            if release.state == "held":
                raise ValueError("a held recipient has no row")
        elif table == EXPIRIES:
            check_bytes("end and id", key, NUMBER.size + ID_BYTES)
            check_marker(value)
        elif table == ACTS:
            entry = QuarantineAuditEntry(*trail.decode(key, value))
            check_row(entry, int, str, bytes, int, bytes, str, str, int, int, str)
            if entry.what not in AUDIT_KINDS + RELEASE_AUDIT_KINDS + UPKEEP_AUDIT_KINDS:
                raise ValueError("the act is of no known kind")
        elif key == SETTINGS:
            if made := codec.unpack(value):
                check_changes(made)
        elif key == _HAND_OVER:
            check_row(codec.unpack(value), str, str, int, int, bool)
        elif key.startswith(_KEEPER):
            check_text("node", value.decode(), core_limits.NAME_BYTES)
        elif key.startswith(_DELETED):
            check_bytes("id", key.removeprefix(_DELETED), ID_BYTES)
            check_bytes("expiry", value, NUMBER.size)
        elif key == RETENTION:
            check_bytes("id", value or bytes(ID_BYTES), ID_BYTES)
        else:
            check_counter(key, value, _TOKEN, _COUNT, _BYTES, _DELETIONS, trail.NEWEST)


def check_key(key: bytes) -> None:
    """Raise `Rejected` unless `key` is long enough for HMAC-SHA-256. The error does not contain the key."""
    if type(key) is not bytes or len(key) < QUARANTINE_KEY_BYTES:
        least = QUARANTINE_KEY_BYTES
        raise Rejected(
            f"the key that seals envelopes has at least {least} bytes", subject="key", remedy="make a new one"
        )


def check_bytes(what: str, value: Value, length: int) -> None:
    """Raise `Rejected` unless `value` has exactly `length` bytes."""
    if type(value) is not bytes or len(value) != length:
        raise Rejected(f"{what} takes {length} bytes, not {value!a:.80}", subject=what)


def check_claim(milliseconds: Value) -> None:
    """Raise `Rejected` unless `milliseconds` is a valid duration for a claim."""
    most = int(QUARANTINE_CLAIM_MAX_SECONDS * 1000)
    if type(milliseconds) is not int or not 1_000 <= milliseconds <= most:
        raise Rejected(f"a claim lasts 1000 to {most} ms, not {milliseconds!a:.40}", subject="claim")


def read_message(tables: ReadTables, time: int, message_id: Value) -> HeldMessage:
    """Return the message with this id. Raises `UnknownMessage`."""
    check_bytes("id", message_id, ID_BYTES)
    row = tables.get(STATES, message_id)
    if row is not None and time < (message := _message(tables, message_id, row)).expires:
        return message
    raise UnknownMessage(
        f"the quarantine holds no message {message_id.hex()}",
        subject=message_id.hex(),
        remedy="it may have expired: see `raftcluster quarantine list`",
    )


def read_release(tables: ReadTables, message: HeldMessage, number: Value) -> Release:
    """Return the release to the recipient with this number. Raises `NoSuchRecipient`."""
    message_id, most = message.content.id, len(message.content.envelope[-1])
    if type(number) is not int or not 1 <= number <= most:
        raise NoSuchRecipient(
            f"the message has recipients 1 to {most}, not {number!a:.40}",
            subject=message_id.hex(),
            remedy="see `raftcluster quarantine show`",
        )
    row = tables.get(RELEASES, message_id + _RECIPIENT.pack(number))
    return Release(number) if row is None else Release(number, *codec.unpack(row))


def read_releases(tables: ReadTables, message: HeldMessage) -> list[Release]:
    """Return one `Release` per recipient, in envelope order."""
    changed = {key[ID_BYTES:]: codec.unpack(row) for key, row in _release_rows(tables, message.content.id)}
    numbers = range(1, len(message.content.envelope[-1]) + 1)
    return [Release(number, *changed.get(_RECIPIENT.pack(number), ())) for number in numbers]


def read_page(tables: ReadTables, time: int, after: bytes, limit: int, most: int) -> tuple[list[HeldMessage], bytes]:
    """Return the unexpired messages after the id `after`, and the id after which the next page starts.

    The page has up to `limit` messages, with a total record size of at most `most` bytes. Only a page's first message
    may exceed that size. The returned id is empty on the last page.
    """
    found: list[HeldMessage] = []
    size = 0
    for message_id, row in tables.scan(STATES, after + b"\0" if after else b"", limit=limit):
        message = _message(tables, message_id, row)
        if found and size + message.bytes > most:
            return found, after
        after, size = message_id, size + message.bytes
        if time < message.expires:
            found.append(message)
    return found, after if tables.scan(STATES, after + b"\0", limit=1) else b""


def read_audit_entries(tables: ReadTables, after: int, limit: int) -> list[QuarantineAuditEntry]:
    """Return up to `limit` audit trail entries whose sequence numbers are greater than `after`, in order."""
    return [QuarantineAuditEntry(*fields) for fields in trail.read(tables, after, limit)]


def check_claimable(message: HeldMessage, release: Release, time: int) -> None:
    """Raise `AlreadyDelivered` if the recipient has the message, or `Claimed` if a claim is still valid."""
    message_id, number = message.content.id, release.number
    if release.state == "delivered":
        raise AlreadyDelivered(
            f"recipient {number} has it: released by {release.author or 'somebody'} at {release.node}",
            subject=message_id.hex(),
            remedy="nothing is left to be done",
        )
    if release.state == "claimed" and time < release.until:
        raise Claimed(
            f"recipient {number} is claimed by {release.node} until {release.until} ms of cluster time, "
            f"for {(release.until - time + 999) // 1000} s yet",
            subject=message_id.hex(),
            remedy="wait for its outcome",
        )


def read_usage(tables: ReadTables) -> tuple[int, int]:
    """Return the number of messages, and the bytes of their envelopes and fields."""
    return read_number(tables, _COUNT), read_number(tables, _BYTES)


def read_evictable(tables: ReadTables, time: int) -> list[HeldMessage]:
    """Return one batch of the oldest messages, excluding those that are being released."""
    rows = tables.scan(STATES, limit=BATCH_MESSAGES)
    return [_message(tables, message_id, row) for message_id, row in rows if _claimed_until(tables, message_id) <= time]


def decode_message(tables: ReadTables, message_id: bytes, state: bytes) -> HeldMessage:
    """Return the message that has this row in `states`, even if it has expired."""
    return _message(tables, message_id, state)


def is_being_released(tables: ReadTables, time: int, message_id: bytes) -> bool:
    """Return True if a recipient of the message has a valid claim without an outcome."""
    return time < _claimed_until(tables, message_id)


def read_hand_over(tables: ReadTables) -> HandOver | None:
    """Return the latest hand-over that was not canceled, if there is one."""
    row = tables.get(STATE, _HAND_OVER)
    return None if row is None else HandOver(*codec.unpack(row))


def read_keeper(tables: ReadTables, message_id: bytes) -> str:
    """Return the id of the node that keeps the message after the cluster's end, or "" if no node has claimed it."""
    return (tables.get(STATE, _KEEPER + message_id) or b"").decode()


def read_keepers(tables: ReadTables) -> dict[bytes, str]:
    """Return the result of `read_keeper` for each message that a node has claimed, by the message's id."""
    keepers: dict[bytes, str] = {}
    start = _KEEPER
    while rows := tables.scan(STATE, start, _KEEPER + b"\xff" * (ID_BYTES + 1), limit=core_limits.SCAN_ROWS):
        keepers.update((key.removeprefix(_KEEPER), node_id.decode()) for key, node_id in rows)
        start = rows[-1][0] + b"\0"
    return keepers


def end_division(
    tables: Tables, dropped: Mapping[bytes, bytes], releases: Sequence[bytes], claimed: Iterable[bytes]
) -> None:
    """Remove the messages that live on in another cluster, and the claims on the messages with the ids `claimed`.

    `dropped` has their rows in `states` by id, and `releases` their keys in that table. No audit entry is made, because
    it would say that they were dealt with.
    """
    count, total = read_usage(tables)
    for key in releases:
        tables.delete(RELEASES, key)
    for message_id, row in dropped.items():
        _, expires, _, size = codec.unpack(row)
        tables.delete(MESSAGES, message_id)
        tables.delete(STATES, message_id)
        tables.delete(EXPIRIES, NUMBER.pack(expires) + message_id)
        total -= size
    if dropped:
        put_number(tables, _COUNT, count - len(dropped))
        put_number(tables, _BYTES, total)
    tables.delete(STATE, _HAND_OVER)
    for message_id in claimed:
        tables.delete(STATE, _KEEPER + message_id)


def mark_as_attempted(tables: Tables, message: HeldMessage, time: int, author: str, detail: str) -> None:
    """On a stopped node, record an attempt without a delivery for each recipient that does not have the message."""
    for each in read_releases(tables, message):
        if each.state != "delivered":
            mark = each._replace(
                state="failed", author=author, since=time, until=0, claims=each.claims + 1, detail=detail
            )
            tables.put(RELEASES, message.content.id + _RECIPIENT.pack(each.number), codec.pack(list(mark[1:])))


def _put_hand_over(tables: Tables, pause: HandOver) -> None:
    tables.put(STATE, _HAND_OVER, codec.pack(list(pause)))


def _end_hand_over(tables: Tables, time: int, node_id: Value, since: Value, is_complete: bool) -> None:
    pause = read_hand_over(tables)
    if pause is None or (pause.node_id, pause.since) != (node_id, since):
        return
    if is_complete:
        _put_hand_over(tables, pause._replace(until=time + HAND_OVER_MS, is_complete=True))
    else:
        tables.delete(STATE, _HAND_OVER)


def _keep(tables: Tables, node_id: str, message_ids: Sequence[Value]) -> None:
    if len(message_ids) > BATCH_MESSAGES:
        raise Rejected(f"one command takes {BATCH_MESSAGES} messages, not {len(message_ids)}", subject="ids")
    for message_id in message_ids:
        check_bytes("id", message_id, ID_BYTES)
        if not read_keeper(tables, message_id):
            tables.put(STATE, _KEEPER + message_id, node_id.encode())


def _claimed_until(tables: ReadTables, message_id: bytes) -> int:
    """Return the latest expiry of a message's claims that have no outcome yet, or 0 if there are none."""
    releases = (Release(0, *codec.unpack(row)) for _, row in _release_rows(tables, message_id))
    return max((each.until for each in releases if each.state == "claimed"), default=0)


def _check_origin(**names: Value) -> None:
    for what, name in names.items():
        check_text(what, name, core_limits.NAME_BYTES)


def _capture(tables: Tables, time: int, content: Content, seal: bytes) -> list[Value]:
    message_id, packed = content.id, codec.pack([*content[1:], seal])
    row = tables.get(STATES, message_id)
    if row is not None:
        captured, expires, _, _ = codec.unpack(row)
        if tables.get(MESSAGES, message_id) != packed or time >= expires:
            raise Rejected(
                f"{message_id.hex()} is another message", subject=message_id.hex(), remedy="ids are made by capture"
            )
        return [captured, expires]
    settings = read_settings(tables)
    has_room = _make_room(tables, time, settings, len(packed), content.node)
    count, size = read_usage(tables)
    if not has_room:
        raise QuarantineFull(
            f"the quarantine is full: {count} messages, {size} bytes of envelopes",
            subject=NAME,
            remedy="discard some, or keep them for a shorter time",
        )
    expires = time + _lifetime(content, settings)
    _insert(tables, message_id, packed, time, expires)
    return [time, expires]


def _insert(tables: Tables, message_id: bytes, packed: bytes, captured: int, expires: int) -> None:
    count, size = read_usage(tables)
    tables.put(MESSAGES, message_id, packed)
    tables.put(STATES, message_id, codec.pack([captured, expires, 0, len(packed)]))
    tables.put(EXPIRIES, NUMBER.pack(expires) + message_id, b"")
    put_number(tables, _COUNT, count + 1)
    put_number(tables, _BYTES, size + len(packed))


def _merge(tables: Tables, time: int, copies: Sequence[Value]) -> list[Value]:
    if len(copies) > BATCH_MESSAGES:
        raise Rejected(f"one command takes {BATCH_MESSAGES} messages, not {len(copies)}", subject="copies")
    expired: list[bytes] = []
    taken: list[bytes] = []
    for copy in [_checked_copy(each) for each in copies]:
        content = Content(*copy.content)
        expires = min(copy.expires, time + int(QUARANTINE_MAX_SECONDS * 1000))
        row = tables.get(STATES, copy.id)
        if row is not None and _message(tables, copy.id, row).expires <= time:
            _remove(tables, copy.id)
            row = None
        if row is None:
            if expires <= time:
                expired.append(copy.id)
                continue
            if has_consistent_results() and tables.get(STATE, _DELETED + copy.id) is not None:
                expired.append(copy.id)
                continue
            _insert(tables, copy.id, codec.pack([*content[1:], copy.seal]), min(copy.captured, time), expires)
        message = read_message(tables, time, copy.id)
        if (message.content.digest, message.content.envelope) == (content.digest, content.envelope):
            _merge_state(tables, message, expires, [Release(*each) for each in copy.releases])
        else:
            taken.append(copy.id)
    return [expired, taken]


def _checked_copy(values: Value) -> RecordCopy:
    """Raise `Rejected` unless `values` are the fields of a valid `RecordCopy`."""
    try:
        check_row(values, list, bytes, int, int, list)
        copy = RecordCopy(*values)
        recipients = len(Content(*copy.content).check().recipients)
        check_bytes("seal", copy.seal, SEAL_BYTES)
        for each in copy.releases:
            check_row(each, *_RELEASE_FIELDS)
        releases = [Release(*each) for each in copy.releases]
    except (TypeError, ValueError) as error:
        raise Rejected("malformed copy of a record", subject=NAME) from error
    if copy.captured < 0 or not all(
        1 <= each.number <= recipients and each.state in ("delivered", "failed") for each in releases
    ):
        raise Rejected("malformed copy of a record", subject=NAME)
    return copy


def _merge_state(tables: Tables, message: HeldMessage, expires: int, releases: Sequence[Release]) -> None:
    """Give a message the later expiry, and the outcomes of another cluster's releases. A delivery always wins."""
    message_id = message.content.id
    delivered = message.delivered
    for theirs in releases:
        ours = read_release(tables, message, theirs.number)
        if ours.state == "held" or (theirs.state == "delivered" != ours.state):
            # Tokens count only in the cluster that has issued them.
            merged = theirs._replace(token=ours.token, until=0, delivered_by=0)
            tables.put(RELEASES, message_id + _RECIPIENT.pack(merged.number), codec.pack(list(merged[1:])))
            delivered += merged.state == "delivered"
    if expires > message.expires:
        tables.delete(EXPIRIES, NUMBER.pack(message.expires) + message_id)
        tables.put(EXPIRIES, NUMBER.pack(expires) + message_id, b"")
    _put_state(tables, message._replace(expires=max(expires, message.expires), delivered=delivered))


def _lifetime(content: Content, settings: QuarantineSettings) -> int:
    """Return how long a message is held, in milliseconds.

    The `retention` setting applies if the message's own lifetime equals `DEFAULT_RETENTION`. Any other lifetime takes
    precedence over the setting.
    """
    return settings.retention * 1000 if content.lifetime == DEFAULT_RETENTION * 1000 else content.lifetime


def _make_room(tables: Tables, time: int, settings: QuarantineSettings, needed: int, node: str) -> bool:
    """Make room for a message whose row has `needed` bytes, and return True if it can be held.

    Older messages are evicted only if the setting `when_full` allows it.
    """
    count, size = read_usage(tables)
    if settings.when_full == "evict" and not settings.has_room(count + 1, size + needed):
        # Evict 1% at a time, so that evictions do not crowd the releases out of the audit trail.
        least = max(settings.messages // 100, count + 1 - settings.messages)
        chosen: list[bytes] = []
        freed = 0
        is_large = size + needed > settings.envelope_bytes
        for message in read_evictable(tables, time):
            if len(chosen) >= least and (freed >= needed or not is_large):
                break
            chosen.append(message.content.id)
            freed += message.bytes
        _evict(tables, time, chosen, node, "the cluster's limit")
        # If the quarantine is far above a lowered limit, it is enough that it does not grow.
        return bool(chosen) and (freed >= needed or size - freed + needed <= settings.envelope_bytes)
    return settings.has_room(count + 1, size + needed)


def _evict(tables: Tables, time: int, message_ids: Sequence[bytes], node: str, limit: str) -> None:
    for message_id in message_ids:
        _delete(tables, time, message_id)
    if message_ids:
        _append_audit(tables, ("evicted", max(message_ids), 0, b"", "", node, time, len(message_ids), limit))


def _evict_for_host(tables: Tables, time: int, message_ids: Sequence[Value], node: str) -> list[Value]:
    """Evict the given messages, except those that are being released.

    Return the ids of the evicted messages, and of those that were already gone. Unless `when_full` is `evict`, nothing
    is evicted and the list is empty.
    """
    free, claimed = _split_by_claims(tables, time, message_ids)
    if read_settings(tables).when_full != "evict":  # The setting changed after the host read it.
        return []
    _evict(tables, time, free, node, "the host's size limit")
    return [message_id for message_id in message_ids if message_id not in claimed]


def _discard_many(tables: Tables, message_ids: Sequence[Value], origin: _Origin) -> list[Value]:
    author, node, time, reason = origin
    free, claimed = _split_by_claims(tables, time, message_ids)
    for message_id in free:
        if len(free) <= SINGLE_ENTRIES:
            delivered = read_message(tables, time, message_id).delivered
            _append_audit(tables, ("discarded", message_id, 0, b"", author, node, time, delivered, reason))
        _delete(tables, time, message_id)
    if len(free) > SINGLE_ENTRIES:
        _append_audit(tables, ("discarded-many", max(free), 0, b"", author, node, time, len(free), reason))
    return [len(free), claimed]


def _split_by_claims(tables: ReadTables, time: int, message_ids: Sequence[Value]) -> tuple[list[bytes], list[bytes]]:
    """Split `message_ids` into removable messages and claimed messages. Unknown ids are in neither list."""
    if len(message_ids) > BATCH_MESSAGES:
        raise Rejected(f"one command takes {BATCH_MESSAGES} messages, not {len(message_ids)}", subject="ids")
    for message_id in message_ids:
        check_bytes("id", message_id, ID_BYTES)
    free: list[bytes] = []
    claimed: list[bytes] = []
    for message_id in dict.fromkeys(message_ids):
        try:
            read_message(tables, time, message_id)
        except UnknownMessage:
            continue
        (claimed if time < _claimed_until(tables, message_id) else free).append(message_id)
    return free, claimed


def _configure(tables: Tables, changes: Value, origin: _Origin) -> None:
    check_changes(changes)
    before = read_settings(tables)
    write_settings(tables, changes)
    if read_settings(tables).retention != before.retention:
        tables.put(STATE, RETENTION, b"")
    author, node, time, reason = origin
    _append_audit(tables, ("settings", b"", 0, describe_changes(changes).encode(), author, node, time, 0, reason))


def _apply_retention(tables: Tables, time: int, after: bytes) -> None:
    """Apply the current retention to the next batch of messages after the id `after`. Expired ones stay expired."""
    settings = read_settings(tables)
    rows = tables.scan(STATES, after + b"\0" if after else b"", limit=BATCH_MESSAGES)
    for message_id, row in rows:
        message = _message(tables, message_id, row)
        expires = max(message.captured + _lifetime(message.content, settings), _claimed_until(tables, message_id))
        if time < message.expires != expires:
            tables.delete(EXPIRIES, NUMBER.pack(message.expires) + message_id)
            tables.put(EXPIRIES, NUMBER.pack(expires) + message_id, b"")
            _put_state(tables, message._replace(expires=expires))
    if len(rows) < BATCH_MESSAGES:
        tables.delete(STATE, RETENTION)
    else:
        tables.put(STATE, RETENTION, rows[-1][0])


def _claim(tables: Tables, message: HeldMessage, claim: Release) -> list[Value]:
    """Grant `claim` and assign its token. Return [token, until]."""
    message_id, number, until = message.content.id, claim.number, claim.until
    release = read_release(tables, message, number)
    check_claimable(message, release, claim.since)
    token = read_number(tables, _TOKEN) + 1
    put_number(tables, _TOKEN, token)
    claim = claim._replace(token=token, claims=release.claims + 1, deliveries=release.deliveries)
    _put(tables, message, claim, "claimed", (claim.author, claim.node, claim.since, ""))
    if until > message.expires:
        tables.delete(EXPIRIES, NUMBER.pack(message.expires) + message_id)
        tables.put(EXPIRIES, NUMBER.pack(until) + message_id, b"")
        _put_state(tables, message._replace(expires=until))
    return [token, until]


def _reopen(tables: Tables, message: HeldMessage, claim: Release, last_token: int) -> None:
    """Make a delivered recipient claimable again, provided that `last_token` is still the token of its last claim."""
    release = read_release(tables, message, claim.number)
    if release.state == "delivered" and release.token == last_token:
        origin = (claim.author, claim.node, claim.since, "")
        _put(tables, message, release._replace(state="failed"), "reopened", origin)
        _put_state(tables, message._replace(delivered=message.delivered - 1))


def _finish(
    tables: Tables, message: HeldMessage, number: Value, token: Value, delivered: bool, origin: _Origin
) -> bool:
    release = read_release(tables, message, number)
    if type(token) is not int or not 0 < token <= release.token:
        raise ClaimLost(f"{token!a:.40} is no claim on recipient {number}", subject=message.content.id.hex())
    if not delivered and (release.state != "claimed" or release.token != token):
        raise ClaimLost(
            f"recipient {number} is {release.state} under a later claim, of {release.node}",
            subject=message.content.id.hex(),
            remedy="its outcome is the one that counts",
        )
    if release.delivered_by == token:  # the same report again
        return True
    is_first = release.state != "delivered"
    kind: Literal["delivered", "failed"] = "delivered" if delivered else "failed"
    if is_first:
        _, _, time, detail = origin
        first = token if delivered else 0
        release = release._replace(state=kind, since=time, until=0, detail=detail, delivered_by=first)
    if delivered:
        release = release._replace(deliveries=release.deliveries + 1)
    _put(tables, message, release, kind, origin)
    if delivered and is_first:
        _put_state(tables, message._replace(delivered=message.delivered + 1))
    return is_first


def _discard(tables: Tables, time: int, message_id: Value, author: str, node: str) -> bool:
    try:
        message = read_message(tables, time, message_id)
    except UnknownMessage:
        return False
    for release in read_releases(tables, message):
        if release.state == "claimed" and time < release.until:
            raise Claimed(
                f"recipient {release.number} is claimed by {release.node}",
                subject=message_id.hex(),
                remedy="wait a while",
            )
    _delete(tables, time, message_id)
    _append_audit(tables, ("discarded", message_id, 0, b"", author, node, time, message.delivered, ""))
    return True


def _delete(tables: Tables, time: int, message_id: bytes) -> None:
    """Remove a message before its expiry, and remember its id until then, so that no joining host brings it back."""
    if has_consistent_results():
        _, expires, _, _ = codec.unpack(tables.get(STATES, message_id) or b"")
        count = read_number(tables, _DELETIONS) + (tables.get(STATE, _DELETED + message_id) is None)
        tables.put(STATE, _DELETED + message_id, NUMBER.pack(expires))
        # Each deletion drops up to two ids, so that a tick has nothing to do. Ids begin with their time.
        for key, row in tables.scan(STATE, _DELETED, _DELETED + b"\xff" * (ID_BYTES + 1), limit=2):
            if count > DELETIONS_MAX or NUMBER.unpack(row)[0] <= time:
                tables.delete(STATE, key)
                count -= 1
        put_number(tables, _DELETIONS, count)
    _remove(tables, message_id)


def _remove(tables: Tables, message_id: bytes) -> int:
    """Remove a message, and return the number of rows deleted."""
    row = tables.get(STATES, message_id)
    assert row is not None, "a message lives as long as its expiry"
    _, expires, _, size = codec.unpack(row)
    releases = _release_rows(tables, message_id)
    for key, _ in releases:
        tables.delete(RELEASES, key)
    tables.delete(MESSAGES, message_id)
    tables.delete(STATES, message_id)
    tables.delete(EXPIRIES, NUMBER.pack(expires) + message_id)
    count, total = read_usage(tables)
    put_number(tables, _COUNT, count - 1)
    put_number(tables, _BYTES, total - size)
    return len(releases) + 3


def _release_rows(tables: ReadTables, message_id: bytes) -> list[tuple[bytes, bytes]]:
    return tables.scan(
        RELEASES, message_id, message_id + b"\xff" * (_RECIPIENT.size + 1), limit=limits.QUARANTINE_RECIPIENTS
    )


def _message(tables: ReadTables, message_id: bytes, state: bytes) -> HeldMessage:
    row = tables.get(MESSAGES, message_id)
    assert row is not None, "what has a state has content"
    *fields, seal = codec.unpack(row)
    return HeldMessage(Content(message_id, *fields), seal, *codec.unpack(state))


def _put(tables: Tables, message: HeldMessage, release: Release, kind: str, origin: _Origin) -> None:
    """Write the state of a release, and record `kind` in the audit trail.

    The audit entry takes its author, node, time and detail from `origin`. These values can differ from those in
    `release`, because another node may have claimed the recipient in the meantime.
    """
    message_id, number = message.content.id, release.number
    tables.put(RELEASES, message_id + _RECIPIENT.pack(number), codec.pack(list(release[1:])))
    author, node, time, detail = origin
    address = message.envelope.recipients[number - 1].address
    _append_audit(tables, (kind, message_id, number, address, author, node, time, release.deliveries, detail))


def _put_state(tables: Tables, message: HeldMessage) -> None:
    tables.put(STATES, message.content.id, codec.pack(list(message[2:])))


def _append_audit(tables: Tables, fields: Sequence[Value]) -> None:
    """Append a `QuarantineAuditEntry`, without its number, to the audit trail."""
    trail.record(tables, fields, time_field=6)
