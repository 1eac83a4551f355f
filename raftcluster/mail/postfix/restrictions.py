"""The lists of restrictions that an SMTP server of Postfix goes through."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from raftcluster.mail.postconf import Configuration, MasterService, split_list

BEFORE_RCPT: Final = ("smtpd_client_restrictions", "smtpd_helo_restrictions", "smtpd_sender_restrictions")
"""With `smtpd_delay_reject`, which is the default, these lists are gone through at RCPT, too."""
AT_RCPT: Final = ("smtpd_relay_restrictions", "smtpd_recipient_restrictions")
AFTER_RCPT: Final = ("smtpd_data_restrictions", "smtpd_end_of_data_restrictions")
LISTS: Final = (*BEFORE_RCPT, *AT_RCPT, *AFTER_RCPT)


def classes(configuration: Configuration) -> list[str]:
    """Return the names of the site's own lists."""
    return split_list(configuration.value("smtpd_restriction_classes"))


def flatten(
    configuration: Configuration, service: MasterService | None, items: Sequence[str], within: Sequence[str] = ()
) -> list[str]:
    """Return `items` with the content of each class and of each `$name` in the place of that name."""
    flat: list[str] = []
    for item in items:
        name = item.strip("${}()")
        if ((item.startswith("$") and ":" not in item) or item in classes(configuration)) and name not in within:
            flat += flatten(configuration, service, split_list(configuration.value(name, service)), (*within, name))
        else:
            flat.append(item)
    return flat


def restrictions(configuration: Configuration, service: MasterService | None, name: str) -> list[str]:
    """Return the items of the service's list or class `name`, flattened."""
    return flatten(configuration, service, split_list(configuration.value(name, service)), (name,))
