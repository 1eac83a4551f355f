"""The reasons of verdicts, each with its wording for the manual, `explain`, the report and postgrey's log format.

A verdict that nobody could decide has the code of an error instead of one of these reasons.
"""

from typing import Final, NamedTuple, NewType

Reason = NewType("Reason", str)
"""A reason that is defined here. It is a plain string at run time."""


class Wording(NamedTuple):
    """The texts that describe one reason."""

    meaning: str
    """A sentence in Markdown, for docs/reference/mail-log.md."""
    explanation: str
    """The text in `greylist explain`. For a reason that comes from the records, it may have `str.format` fields."""
    label: str
    """The text in the report's table of mail that passed at once. Empty if the table never has the reason."""
    postgrey: str
    """The reason in postgrey's log format. Empty if postgrey has no word for it, so that it is logged unchanged."""


REASONS: Final[dict[str, Wording]] = {}
"""The wording of every reason, in the order of the manual."""


def _define(name: str, *, meaning: str, explanation: str, label: str, postgrey: str = "") -> Reason:
    if name in REASONS:
        raise ValueError(f"the reason {name!r} is defined twice")
    REASONS[name] = Wording(meaning, explanation, label, postgrey)
    return Reason(name)


# Reasons that come from the records.

NEW: Final = _define(
    "new",
    meaning="This is the first attempt of the triplet.",
    explanation="not seen, or forgotten since: a wait of {delay} s would begin",
    label="",
)
EARLY: Final = _define(
    "early",
    meaning="The sender has tried again before the end of the wait.",
    explanation="first seen {age} s ago, which is less than the delay of {delay} s",
    label="",
)
WAITED: Final = _define(
    "waited",
    meaning="The triplet passes for the first time, after its wait.",
    explanation="first seen {age} s ago, within the window: it would pass for the first time",
    label="the log has no deferral of it",
    postgrey="triplet found",
)
KNOWN: Final = _define(
    "known",
    meaning="The triplet has passed before.",
    explanation="it has passed before and is remembered",
    label="the triplet has passed before",
    postgrey="triplet found",
)
INHERITED: Final = _define(
    "inherited",
    meaning="Your previous greylisting program knew the triplet.",
    explanation="the previous greylister knew it",
    label="the previous greylister knew it",
)
CLIENT: Final = _define(
    "client",
    meaning="Enough triplets of the client's network have passed (the setting `auto_allow`).",
    explanation="{passes} triplets of this client have passed after waiting, and {needed} are enough",
    label="the client has proved that it retries",
    postgrey="client AWL",
)
SENDER: Final = _define(
    "sender",
    meaning="Other mail of this sender has passed.",
    explanation="mail from this sender and client has passed for the recipient's domain",
    label="other mail from the sender has passed",
    postgrey="client AWL",
)
CORRESPONDENT: Final = _define(
    "correspondent",
    meaning="The recipient has written to the sender.",
    explanation="the recipient has written to the sender",
    label="the recipient has written to the sender",
)

# Reasons of exempt mail, which needs no record.

AUTHENTICATED: Final = _define(
    "authenticated",
    meaning="The client has logged in.",
    explanation="the client has logged in",
    label="",
)
OPTED_OUT: Final = _define(
    "opted-out",
    meaning="The recipient has opted out of greylisting.",
    explanation="the recipient has opted out",
    label="the recipient has opted out",
    postgrey="recipient whitelist",
)
NOT_OPTED_IN: Final = _define(
    "not-opted-in",
    meaning="Only recipients who have opted in are greylisted, and this one has not.",
    explanation="the recipient has not opted in, and only those who have are greylisted",
    label="the recipient has not opted in",
    postgrey="recipient whitelist",
)
ALLOWED: Final = _define(
    "allowed",
    meaning="An entry of your [allow lists](../mail/greylisting.md#lists) matches.",
    explanation="the lists allow it",
    label="a list allows it",
    postgrey="client whitelist",
)
ROLE: Final = _define(
    "role",
    meaning="The recipient is a role address, such as `postmaster@`.",
    explanation="the recipient is a role address (setting exempt_roles)",
    label="it is for a role address",
    postgrey="recipient whitelist",
)
PROVIDER: Final = _define(
    "provider",
    meaning="The client belongs to a known mail provider.",
    explanation="the client's verified name belongs to a large provider (setting exempt_providers)",
    label="it comes from a large provider",
    postgrey="client whitelist",
)
MEMBER: Final = _define(
    "member",
    meaning="The client is another member of the cluster, such as a backup MX.",
    explanation="the client is another member of the cluster",
    label="it comes from another member",
    postgrey="client whitelist",
)
UNSUSPICIOUS: Final = _define(
    "unsuspicious",
    meaning="Only suspicious clients are greylisted, and this client is not suspicious.",
    explanation="only suspicious clients are greylisted (setting clients)",
    label="the client is not suspicious",
)
SPF: Final = _define(
    "spf",
    meaning="The mail is exempt because of its [SPF result](../mail/greylisting.md#spf).",
    explanation="the SPF record of the sender's domain lists the client (setting skip_spf)",
    label="SPF passed",
)
