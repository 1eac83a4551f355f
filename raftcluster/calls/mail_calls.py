"""Recognizes the mail-related calls, so that a node without mail can explain why it lacks them."""

from typing import Final

_FEATURE_OF_CALLS: Final = {
    "check": "greylist",
    "files": "shared tables",
    "greylist": "greylist",
    "logs": "mail log",
    "maillog": "mail log",
    "quarantine": "quarantine",
}
"""The mail feature that a call belongs to, by the first word of the call's name."""


def mail_feature_of(call: str) -> str | None:
    """Return the mail feature that the named call belongs to, or None if the call is not about mail."""
    return _FEATURE_OF_CALLS.get(call.partition(".")[0])
