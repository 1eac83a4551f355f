"""Interprets the answers of DNS blocklists (RFC 5782)."""

import re
from collections.abc import Iterable
from typing import Final

from raftcluster.mail.greylist.dns.results import ClientAddress

ALWAYS_LISTED: Final = "2.0.0.127"
NEVER_LISTED: Final = "1.0.0.127"
"""Reversed test address that no blocklist may list. Its counterpart, `ALWAYS_LISTED`, must be on every blocklist."""
ORDINARY: Final = "4.0.41.198"
"""Reversed address of a.root-servers.net, which is public and sends no mail."""

_REFUSAL: Final = re.compile(r"127\.255\.255\.[0-9]+|127\.0\.0\.(?:1|255)")
_KEY: Final = re.compile(r"(?<![\w-])(?=[a-z]*[0-9])[a-z0-9]{20,}(?=\.)|(?<![\w-])[a-z]{26}(?=\.)", re.IGNORECASE)


def entry_of(client: ClientAddress) -> str:
    """Return the reversed address under which blocklists list a client, such as `7.2.0.192`."""
    return client.reverse_pointer.rsplit(".", 2)[0]


def is_listing(addresses: Iterable[str]) -> bool:
    """Return True if a blocklist's answer means that the client is listed.

    Refusal codes and addresses outside 127.0.0.0/8 do not count.
    """
    return any(each.startswith("127.") and not _REFUSAL.fullmatch(each) for each in addresses)


def refusal(addresses: Iterable[str]) -> str:
    """Return the refusal code, such as `127.255.255.254`, in a blocklist's answer, or an empty string."""
    return next(filter(_REFUSAL.fullmatch, addresses), "")


def without_keys(zones: str) -> str:
    """Replace each label in `zones` that looks like an access key with `***`."""
    return _KEY.sub("***", zones)
