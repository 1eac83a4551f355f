"""The quarantine's folders in the data directory. Every node must know them, also one that holds no mail."""

from typing import Final

FOLDER: Final = "quarantine"
"""The files of the held messages."""
FORMER_FOLDER: Final = "quarantine-former"
"""See `copies.former_mail`."""
INDEX_FOLDER: Final = "quarantine-index"
"""The search index."""
UNACKNOWLEDGED_FOLDER: Final = "quarantine-unacknowledged"
"""See `unacknowledged`."""
