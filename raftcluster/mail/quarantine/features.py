"""Feature flags for the replicated commands and rules that the quarantine has gained since the first release."""

from typing import Final

from raftcluster.internal.machines.feature_gate import SAFE_DEFAULTS, FeatureTable

UPKEEP: Final = "raftcluster.quarantine-upkeep"
"""Feature flag for the commands and rules listed in `FEATURES`.

Log entries from before it was enabled are applied without them.
"""

FEATURES: Final = FeatureTable(
    {
        UPKEEP: [
            "quarantine command claim-again",
            "quarantine command export",
            "quarantine command settings",
            "quarantine command evict",
            "quarantine command discard-many",
            "quarantine rule retention",
        ],
        SAFE_DEFAULTS: [
            "quarantine command end-hand-over",
            "quarantine command hand-over",
            "quarantine command keep",
            "quarantine command merge",
        ],
    }
)
