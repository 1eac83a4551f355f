"""The error for a temporary release failure. Unlike `delivery`, this module does not load `smtplib`."""

from raftcluster.mail.quarantine.rules import DeliveryFailed


class DeliveryDeferred(DeliveryFailed):
    """The server is unreachable or reported a temporary error, so a later release may work without any change."""
