"""The mail that is exempt out of the box, as `exemptions.toml` lists it, and the clients that are suspicious.

Nothing here needs a look-up.
"""

from __future__ import annotations

import tomllib
from importlib.resources import files
from typing import Final

from raftcluster.mail.greylist.envelope.client_names import is_generic_name

AUTHENTICATED: Final = "authenticated"
ROLE: Final = "role"
PROVIDER: Final = "provider"
MEMBER: Final = "member"
SPF: Final = "spf"
UNSUSPICIOUS: Final = "unsuspicious"

EXPLANATIONS: Final = {
    ROLE: "the recipient is a role address (setting exempt_roles)",
    PROVIDER: "the client's verified name is a large provider's (setting exempt_providers)",
    MEMBER: "the client is another member of the cluster",
    SPF: "the SPF record of the sender's domain names the client (setting skip_spf)",
    UNSUSPICIOUS: "only suspicious clients are greylisted (setting clients)",
}
NO_NAME: Final = "the client has no verified name"
GENERIC_NAME: Final = "the client has a generic name, as of an access line or a rented host"

TEXT: Final = files("raftcluster.mail.greylist.exempt").joinpath("exemptions.toml").read_text("utf-8")
_FILE: Final = tomllib.loads(TEXT)
_ROLES: Final = tuple(f"{each}@".encode() for each in _FILE["roles"]["local_parts"])
"""A recipient that begins with one of these is a role address."""
_PROVIDER_NAMES: Final = tuple(f".{name}" for each in _FILE["providers"].values() for name in each["names"])
"""A client whose verified name ends with one of these belongs to a large provider."""
PROVIDER_DOMAINS: Final[tuple[str, ...]] = tuple(name for each in _FILE["providers"].values() for name in each["spf"])
"""Domains whose SPF records have the providers' address ranges."""
_PROVIDER_RECORDS: Final = tuple(f".{each}" for each in PROVIDER_DOMAINS)


def is_role(recipient: bytes) -> bool:
    """Return True if a recipient in normal form is a role address, such as postmaster@."""
    return recipient.startswith(_ROLES)


def is_provider(client_name: str | None) -> bool:
    """Return True if a verified name belongs to a large provider."""
    return bool(client_name and client_name.lower().endswith(_PROVIDER_NAMES))


def is_provider_record(domain: str) -> bool:
    """Return True if a provider publishes the SPF record of this name."""
    return f".{domain}".endswith(_PROVIDER_RECORDS)


def suspicion(client_name: str | None, client: str) -> str:
    """Return why a client is suspicious, or an empty text if it has the name of a mail server."""
    if not client_name or client_name == "unknown":
        return NO_NAME
    return GENERIC_NAME if is_generic_name(client_name, client) else ""
