"""Types of the dicts that workers and clients receive from mail-related calls.

If the corresponding method on the node returns a class instance instead of a dict, that class documents the fields, and
a test keeps the two in sync.
"""

from typing import Literal, TypedDict

from raftcluster.codec import Value


class ListChangeDict(TypedDict):
    """The fields of `mail.greylist.lists.machine.ListChange`."""

    revision: int
    what: str
    entries: list[list[str]]
    number: int
    author: str
    node: str
    reason: str
    time: int


class RecordsActDict(TypedDict):
    """The fields of `mail.greylist.machine.machine.RecordsAct`."""

    number: int
    what: str
    detail: str
    author: str
    node: str
    reason: str
    time: int


class GreylistSettingsDict(TypedDict):
    """The fields of `mail.greylist.machine.settings.Settings`."""

    delay: float
    window: float
    life: float
    network4: int
    network6: int
    replicate: bool
    on_unavailable: Literal["pass", "defer", "local"]
    ack: Literal["commit", "early"]
    text: str
    header: str
    training: bool
    recipients: Literal["all", "opted-in"]
    auto_allow: int
    pools: bool
    known_senders: Literal["address", "domain", "none"]
    correspondents: bool
    skip_spf: bool
    privacy: bool
    lab: bool
    spf: Literal["pool", "exempt", "off"]
    clients: Literal["all", "suspicious"]
    dnsbl: str
    exempt_providers: bool
    exempt_roles: bool
    inherited: str
    access_line_delay: float


class MessageSummaryDict(TypedDict):
    """The fields of `mail.quarantine.results.MessageSummary`."""

    id: str
    captured: int
    expires: int
    node: str
    sender: bytes
    first: bytes
    recipients: int
    delivered: int
    size: int
    reason: str


class ListingDict(TypedDict):
    """The fields of `mail.quarantine.results.Listing`."""

    messages: list[MessageSummaryDict]
    next: str


class FoundMessageDict(TypedDict):
    """The fields of `mail.quarantine.search.search.FoundMessage`."""

    id: str
    captured: int
    expires: int
    node: str
    sender: bytes
    first: bytes
    recipients: int
    delivered: int
    size: int
    reason: str
    numbers: list[int]
    from_header: str
    subject: str
    why: str
    malware: bool | None


class SearchPageDict(TypedDict):
    """The fields of `mail.quarantine.search.search.SearchPage`."""

    messages: list[FoundMessageDict]
    next: str
    progress: float
    unread: int


class RecipientStateDict(TypedDict):
    """The fields of `mail.quarantine.results.RecipientState`."""

    number: int
    address: bytes
    orcpt: str
    notify: str
    state: str
    node: str
    author: str
    since: int
    until: int
    claims: int
    deliveries: int
    detail: str


class MessageDetailsDict(TypedDict):
    """The fields of `mail.quarantine.results.Details`."""

    id: str
    captured: int
    expires: int
    node: str
    sender: bytes
    ret: str
    envid: str
    smtputf8: bool
    size: int
    digest: bytes
    reference: str
    reason: str
    intact: bool | None
    recipients: list[RecipientStateDict]


class SelectedMessageDict(TypedDict):
    """The fields of `mail.quarantine.search.selection.SelectedMessage`."""

    id: str
    waiting: int
    others: int
    malware: bool | None


class SelectionPageDict(TypedDict):
    """The fields of `mail.quarantine.search.selection.SelectionPage`."""

    messages: list[SelectedMessageDict]
    next: str


class ReleaseOutcomeDict(TypedDict):
    """The fields of `mail.quarantine.search.selection.ReleaseOutcome`."""

    id: str
    number: int
    address: bytes
    outcome: str
    detail: str


class DiscardedDict(TypedDict):
    """The fields of `mail.quarantine.results.Discarded`."""

    messages: int
    claimed: list[str]


class QuarantineSettingsDict(TypedDict):
    """The fields of `mail.quarantine.settings.QuarantineSettings`."""

    retention: int
    messages: int
    when_full: Literal["wait", "evict"]


class FileChangeDict(TypedDict):
    """The fields of `mail.files.api.FileChange`."""

    revision: int
    changed: bool


class FileRowDict(TypedDict):
    """The fields of `mail.files.api.FileRow`."""

    name: str
    node: str | None
    compressed: int | None
    revision: int
    time: int
    author: str
    reason: str


class HostResultDict(TypedDict):
    """The fields of `mail.files.api.HostResult`."""

    node: str
    result: Literal["written", "left over", "absent", "failed", "late", "down", "own version", "no folder"]
    problem: str


class CensusPageDict(TypedDict):
    """The fields of `mail.quarantine.copies.census.CensusPage`."""

    messages: int
    single: list[str]
    lost: list[str]
    unknown: list[str]
    hosts: dict[str, dict[str, int]]
    damaged: dict[str, list[str]]
    silent: list[str]
    next: str


class ListFileDict(TypedDict):
    """The fields of `mail.greylist.lists.file_tables.ListFile`."""

    name: str
    version: str
    entries: int
    size: int
    author: str
    node: str
    time: int


class SeenByDict(TypedDict):
    """How often one node has deferred and passed a triplet."""

    node: str
    deferred: int
    passed: int


class ClientStandingDict(TypedDict):
    """A client's progress toward being auto-allowed."""

    allowed: bool
    passes: int
    needed: int
    served: int
    expires_ms: int | None


class ExplanationDict(TypedDict):
    """The result of `Greylist.explain`."""

    action: str
    rule: str
    text: str
    seconds_left: int
    reply: str
    """The reply that a deferred client gets. Empty if the mail passes."""
    passes_at_ms: int
    key: str
    network: str
    pool: str | None
    sender: str
    recipient: str
    first_seen_ms: int | None
    last_seen_ms: int | None
    expires_ms: int | None
    seen_by: list[SeenByDict]
    lists: str
    client: ClientStandingDict
    cluster_time_ms: int
    delay_seconds: float
    window_seconds: float
    life_seconds: float
    settings_revision: int
    degraded_here: int
    alone_first_seen_ms: int | None
    spf: str


class GreylistStatsDict(TypedDict):
    """The result of `Greylist.stats`."""

    records: int
    clients: int
    allowed_clients: int
    nodes: dict[str, dict[str, int]]
    early: int
    degraded: dict[str, int]
    unshared: dict[str, int]
    alone: int
    exempt: dict[str, int]


class SettingsChangeDict(TypedDict):
    """One change to the greylist's settings."""

    revision: int
    changes: dict[str, Value]
    author: str
    reason: str
    time_ms: int
    node: str


class RenewedRangesDict(TypedDict):
    """The result of `Greylist.renew_exemptions`."""

    ranges: int
    added: int
    removed: int
    problems: list[dict[str, str]]


class ListEntryDict(TypedDict):
    """An entry of the greylist's lists."""

    effect: str
    kind: str
    pattern: str
    comment: str
    author: str
    node: str
    added_ms: int
    expires_ms: int | None
    expired: bool
    file: str


class ListPageDict(TypedDict):
    """The result of `GreylistLists.show`."""

    entries: list[ListEntryDict]
    next: str


class TestedEntryDict(ListEntryDict):
    """A list entry, with the result of matching it against one mail."""

    matches: bool
    decides: bool
    why: str


class ListTestDict(TypedDict):
    """The result of `GreylistLists.test`."""

    rule: str
    entries: list[TestedEntryDict]


class RecordPageDict(TypedDict):
    """The result of `Records.show`."""

    records: list[dict[str, Value]]
    next: str


class ForgottenDict(TypedDict):
    """The result of `Records.forget`."""

    forgotten: int
    named: str


class QuarantineUsageDict(TypedDict):
    """The result of `Quarantine.usage`."""

    messages: int
    bytes: int
    messages_limit: int
    bytes_limit: int


class FileHostDict(TypedDict):
    """The state of one member's folder of shared tables."""

    node: str
    state: str
    files: Value
