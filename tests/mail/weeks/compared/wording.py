"""The texts that were reworded after the compared release. Apart from these phrases, all texts must be identical."""

from typing import Any

REWORDED: dict[str, str] = {}
"""Maps each phrase of the release to that of the checkout. The next release makes these entries obsolete."""


def in_current_words(value: Any) -> Any:
    """Return a part of the release's transcript with the checkout's phrases."""
    if isinstance(value, str):
        for released, current in REWORDED.items():
            value = value.replace(released, current)
        return value
    if isinstance(value, dict):
        return {key: in_current_words(each) for key, each in value.items()}
    return [in_current_words(each) for each in value] if isinstance(value, list) else value
