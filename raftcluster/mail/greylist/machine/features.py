"""Feature gates for everything added to the replicated state of the greylist and its lists since the first release."""

from typing import Final

from raftcluster.internal.machines.feature_gate import FeatureTable

FEATURES: Final = FeatureTable(
    {
        "raftcluster.greylist-any-delay": ["greylist command configure"],
        "raftcluster.greylist-free-texts": ["greylist rule free-texts"],
        "raftcluster.greylist-dns": [
            "greylist setting spf",
            "greylist choice spf pool",
            "greylist choice spf exempt",
            "greylist choice spf off",
            "greylist setting clients",
            "greylist choice clients all",
            "greylist choice clients suspicious",
            "greylist setting dnsbl",
            "greylist setting exempt_providers",
            "greylist setting exempt_roles",
        ],
        "raftcluster.greylist-inherited": ["greylist setting inherited"],
        "raftcluster.greylist-list-files": [
            "lists command upload",
            "lists command import",
            "lists table files",
            "lists table uploads",
            "lists table parts",
            "lists rule wide-patterns",
        ],
        "raftcluster.greylist-paced-expiry": ["greylist rule paced"],
        "raftcluster.greylist-senders": [
            "greylist table aliases",
            "greylist command aliases",
            "greylist setting pools",
            "greylist setting access_line_delay",
            "greylist setting correspondents",
            "greylist setting known_senders",
            *(f"greylist choice known_senders {choice}" for choice in ("address", "domain", "none")),
        ],
        "raftcluster.greylist-training": ["greylist rule training-window"],
    },
)
