"""The report's data types, shared by the terminal, HTML and JSON output. docs/reference/json.md explains the keys."""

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
    """The result of `greylist_report`."""

    since: float
    until: float
    zone: str | None
    total: Counts
    days: list[DayRow]
    hours: list[HourRow]
    nodes: list[NodeRow]
    reasons: dict[str, int]
    causes: dict[str, int]
    waits: list[WaitsRow]
    longest: list[DelayedRow]
    waiting: list[MailRow]
    stopped_servers: list[StoppedRow]
    stopped_others: list[StoppedRow]
    silent: dict[str, str]
    lost: int
    approximate: bool
