"""The names that `configure` accepts, so that a type checker finds a misspelled one. A test keeps them complete."""

from typing import Literal

GreylistSetting = Literal[
    "delay",
    "window",
    "life",
    "network4",
    "network6",
    "replicate",
    "on_unavailable",
    "text",
    "header",
    "training",
    "recipients",
    "auto_allow",
    "pools",
    "known_senders",
    "correspondents",
    "skip_spf",
    "privacy",
    "spf",
    "clients",
    "dnsbl",
    "exempt_providers",
    "exempt_roles",
    "inherited",
    "access_line_delay",
]
"""The name of a setting of the greylist."""
QuarantineSetting = Literal["retention", "messages", "when_full"]
"""The name of a setting of the quarantine."""
