"""The failure of a release that may pass by itself. Unlike `delivery`, this module does not load `smtplib`."""

from __future__ import annotations

from raftcluster.mail.quarantine.machine import DeliveryFailed


class DeliveryDeferred(DeliveryFailed):
    """The server is not reachable or has asked for patience, so a later release may work without any change."""
