"""Limits of notifications that several modules share. Times are in seconds and sizes in bytes."""

from __future__ import annotations

from typing import Final

from raftcluster.internal.limits import KIB

NOTIFICATION_TEXT_BYTES: Final = 1 * KIB
"""Maximum length of a notification's text."""
NOTIFICATION_KEY_BYTES: Final = 253
"""Maximum length of a notification's key."""
