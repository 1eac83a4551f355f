"""The keys of the report, for the terminal, the page and JSON alike; docs/reference/json.md explains them."""

from typing import Final, Literal, TypedDict, get_args

Outcome = Literal["at_once", "delayed", "waiting", "stopped"]
OUTCOMES: Final[tuple[Outcome, ...]] = get_args(Outcome)


class Counts(TypedDict):
    """The outcomes of some mail, and the seconds that the delayed mail has waited."""

    mails: int
    at_once: int
    delayed: int
    waiting: int
    stopped: int
    median_wait: int | None
    p95_wait: int | None
    longest_wait: int | None


class DayRow(Counts):
    """The mail of a local day."""

    day: str


class HourRow(Counts):
    """The mail of a local hour."""

    hour: str


class NodeRow(Counts):
    """The mail whose first attempt came to a node."""

    node: str


class WaitsRow(TypedDict):
    """The delayed mail from the row before up to `below` seconds."""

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
    """A mail that has passed after a wait."""

    seconds: int
    why: str


class StoppedRow(MailRow):
    """A client whose mail never came back, with the latest of it."""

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
