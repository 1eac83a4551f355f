"""What a node adds to a mail's envelope when it packs a check."""

from typing import Final, NamedTuple


class Findings(NamedTuple):
    """What this node has learned about a mail beyond its envelope."""

    pool: str = ""
    """The domain whose SPF record lists the client. Any host of that domain may retry the mail."""
    must_wait: bool = False
    """Whether the triplet has to wait even if its client is auto-allowed or its sender is known."""
    request_id: bytes | None = None
    """The request id for a resubmitted check, if any. It replaces the id derived from the mail."""
    is_repetition: bool = False
    """Whether the mail already had a verdict, and is being rechecked because DNS has answered."""
    is_vouched: bool = False
    """Whether SPF exempts the rechecked mail, so that its triplet passes."""
    is_authentic: bool = False
    """Whether the rechecked mail passed SPF, and may therefore match a correspondent despite a suspicious name."""
    is_spf_open: bool = False
    """Whether DNS must be queried if the mail is deferred."""


NO_FINDINGS: Final = Findings()
