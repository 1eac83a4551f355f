"""The report's data types, shared by the terminal, HTML and JSON output."""

from typing import Final, Literal, TypedDict, get_args

Outcome = Literal["at_once", "delayed", "waiting", "stopped"]
OUTCOMES: Final[tuple[Outcome, ...]] = get_args(Outcome)


class Counts(TypedDict):
    """Statistics for a group of mails: their outcomes, and how many seconds the delayed ones waited."""

    mails: int
    at_once: int
    delayed: int
    waiting: int
    stopped: int
    median_wait: int | None
    p95_wait: int | None
    longest_wait: int | None


class DayRow(Counts):
    """The counts for one day, in local time."""

    day: str


class HourRow(Counts):
    """The counts for one hour, in local time."""

    hour: str


class NodeRow(Counts):
    """The counts for the mail whose first attempt arrived at one node."""

    node: str


class WaitsRow(TypedDict):
    """One bucket of the delay histogram: the number of mails delayed between the previous bound and `below` seconds.

    `below` is None in the last bucket, which has no upper bound.
    """

    below: int | None
    mails: int


class FirstAttempt(TypedDict):
    """The first attempt of a mail."""

    node: str
    time: float
    client: str
    client_name: str
    sender: str
    recipient: str


class MailRow(FirstAttempt):
    """A deferred mail."""

    attempts: int


class DelayedRow(MailRow):
    """A mail that passed after a wait."""

    seconds: int
    why: str


class StoppedRow(MailRow):
    """A client whose mail never came back after its last deferral. The address fields describe its latest such mail."""

    origin: str
    mails: int


class GreylistReport(TypedDict):
    """The result of `greylist_report`. Times are in seconds since the epoch, and waits are in seconds.

    The *counts* are `mails`, the outcomes `at_once`, `delayed`, `waiting` and `stopped`, and `median_wait`, `p95_wait`
    and `longest_wait`.

    Each row of `longest`, `waiting`, `stopped_servers` and `stopped_others` describes a mail. It has the number of
    `attempts`, and the `time`, `node`, `client`, `client_name`, `sender` and `recipient` of the first attempt.
    """

    since: float
    """The start of the period that the logs cover."""
    until: float
    """The end of that period."""
    zone: str | None
    """The time zone of the report's days."""
    total: Counts
    """The counts for the whole period."""
    days: list[DayRow]
    """The counts for each `day`."""
    hours: list[HourRow]
    """The counts for each `hour`, if the period is at most 3 days."""
    nodes: list[NodeRow]
    """The counts for each `node`."""
    reasons: dict[str, int]
    """The mail that passed at once, by reason."""
    causes: dict[str, int]
    """The delayed mail, by cause."""
    waits: list[WaitsRow]
    """A histogram of the delayed `mails`, by length of wait. `below` is a bucket's upper bound, or None in the last."""
    longest: list[DelayedRow]
    """The mails with the longest waits. Each also has its wait in `seconds`, and the cause in `why`."""
    waiting: list[MailRow]
    """Mails that are still waiting."""
    stopped_servers: list[StoppedRow]
    """Clients with a mail server's name that never came back. Each also has its `origin` and its number of `mails`."""
    stopped_others: list[StoppedRow]
    """Other clients that never came back, with the same keys."""
    silent: dict[str, str]
    """The hosts that did not answer, each with the reason."""
    lost: int
    """The number of entries dropped from the mail log."""
    approximate: bool
    """True if the report exceeded its limits, which docs/reference/limits.md lists."""
