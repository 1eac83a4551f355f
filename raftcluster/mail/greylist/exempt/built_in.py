"""The built-in exemptions, with their data from `exemptions.toml`, and the test for suspicious clients.

None of these tests needs a DNS lookup. To add an exemption, see docs/contributing/greylist-rules.md.
"""

import tomllib
from collections.abc import Iterator
from importlib.resources import files
from typing import Final

from raftcluster.mail.greylist import reasons
from raftcluster.mail.greylist.envelope.client_names import is_generic_name
from raftcluster.mail.greylist.exempt.exemption import Exemption
from raftcluster.mail.greylist.machine.settings import Settings

NO_NAME: Final = "the client has no verified name"
GENERIC_NAME: Final = "the client has a generic name, like that of an access line or a rented host"

TEXT: Final = files("raftcluster.mail.greylist.exempt").joinpath("exemptions.toml").read_text("utf-8")
_FILE: Final = tomllib.loads(TEXT)
_ROLES: Final = tuple(f"{each}@".encode() for each in _FILE["roles"]["local_parts"])
"""Prefixes that mark a recipient as a role address."""
_PROVIDER_NAMES: Final = tuple(f".{name}" for each in _FILE["providers"].values() for name in each["names"])
"""Suffixes of the verified client names that belong to large providers."""
PROVIDER_DOMAINS: Final[tuple[str, ...]] = tuple(name for each in _FILE["providers"].values() for name in each["spf"])
"""Domains whose SPF records list the providers' address ranges."""
_PROVIDER_RECORDS: Final = tuple(f".{each}" for each in PROVIDER_DOMAINS)


def exemptions(settings: Settings) -> Iterator[Exemption]:
    """Yield the exemptions that are on under these settings. The first one that matches a mail gives the reason."""
    if settings.exempt_roles:
        yield Exemption(reasons.ROLE, recipient=is_role)
    if settings.exempt_providers:
        yield Exemption(reasons.PROVIDER, name_ending=is_provider)


def is_role(recipient: bytes) -> bool:
    """Return True if a recipient in normal form is a role address, such as postmaster@."""
    return recipient.startswith(_ROLES)


def is_provider(client_name: str) -> bool:
    """Return True if a verified name in lower case, or its ending, belongs to a large provider."""
    return client_name.endswith(_PROVIDER_NAMES)


def is_provider_record(domain: str) -> bool:
    """Return True if the SPF record at this domain is published by a large provider."""
    return f".{domain}".endswith(_PROVIDER_RECORDS)


def suspicion(client_name: str | None, client: str) -> str:
    """Return why a client is suspicious, or an empty string if its name looks like a mail server's."""
    if not client_name or client_name == "unknown":
        return NO_NAME
    return GENERIC_NAME if is_generic_name(client_name, client) else ""
