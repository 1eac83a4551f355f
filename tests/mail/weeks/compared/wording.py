"""The texts that were reworded after the compared release. Apart from these phrases, all texts must be identical."""

from __future__ import annotations

from typing import Any

REWORDED = {
    "give text": "give a string",
    "give the IP address as text": "give the IP address as a string",
    "give the address as text;": "give the address as a string;",
    "in training it passes all the same": "in training it passes anyway",
    "no wait: mail of this sender": "no wait: mail from this sender",
    "have passed after one, ": "have passed after waiting, and ",
    "domain names the client": "domain lists the client",
    "verified name is a large provider's": "verified name belongs to a large provider",
    "a generic name, as of an access line": "a generic name, like that of an access line",
    "the node has not decided": "the node did not decide",
    "its own table takes no more": "the node's own table cannot accept more checks",
}
"""Maps each phrase of the release to that of the checkout."""


def in_current_words(value: Any) -> Any:
    """Return a part of the release's transcript with the checkout's phrases."""
    if isinstance(value, str):
        for released, current in REWORDED.items():
            value = value.replace(released, current)
        return value
    if isinstance(value, dict):
        return {key: in_current_words(each) for key, each in value.items()}
    return [in_current_words(each) for each in value] if isinstance(value, list) else value
