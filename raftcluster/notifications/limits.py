"""Notification limits that several modules share."""

from typing import Final

from raftcluster.internal.limits import KIB

NOTIFICATION_TEXT_BYTES: Final = 1 * KIB
"""Maximum size of a notification's text, in UTF-8 bytes."""
NOTIFICATION_KEY_BYTES: Final = 253
"""Maximum size of a notification's key, in UTF-8 bytes."""
