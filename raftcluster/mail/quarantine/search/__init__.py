"""Search for held messages.

Start with `search`. It gets records and headers from `reading`, and tests them with `matching`. On a node that runs
with `serve --quarantine`, the `index`, stored in its `index_file`, speeds this up. `selection` has the stricter rules
that choose messages for a bulk discard or release.
"""

from raftcluster.internal import former_names


def __getattr__(name: str) -> object:
    # The module `search` formerly had the path of this package, so no proxy can be registered under that path.
    if name in ("FoundMessage", "SearchPage"):
        return getattr(former_names.load(f"{__name__}.search"), name)
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
