"""Checks for `--if-needed`, which determine whether the result of a command is already in place.

Reads are linearizable, so a lagging node never mistakes an outdated value for the desired one. The functions raise the
errors of `Client`.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from raftcluster.assembly.client import Client
from raftcluster.codec import Value
from raftcluster.config.rules import canonical, override
from raftcluster.mail.greylist.lists.patterns import to_key, to_pattern
from raftcluster.mail.greylist.machine.settings import Settings
from raftcluster.mail.greylist.settings.texts import to_stored


def has_value(client: Client, key: str, value: Value, node: str | None, *, is_local: bool) -> bool:
    """Return True if a configuration key already has this value.

    Args:
        client: The client of the node to ask.
        key: The key.
        value: The desired value.
        node: The name of the node whose override to check, or None for the cluster-wide value.
        is_local: Check the node's local keys instead of the cluster's.
    """
    if is_local:
        if not key.startswith("local/") or key not in client.config.keys(key):
            return False
        found = client.config.get(key)
    else:
        entry = client.config.entry(key if node is None else override(node, key), consistency="linearizable")
        if entry is None:
            return False
        found = entry.value
    try:
        return canonical(found) == canonical(value)
    except ValueError, OverflowError, RecursionError:  # No key can hold this value; the change will report why.
        return False


def has_settings(client: Client, wanted: Mapping[str, Value]) -> bool:
    """Return True if `client.greylist.configure(wanted)` would leave the settings as they are."""
    current = client.greylist.settings(consistency="linearizable").values()
    defaults = Settings().values()

    def holds(name: str, value: Value) -> bool:
        value = defaults.get(name) if value is None else to_stored(name, value)
        return bool(value == current[name]) and isinstance(value, bool) == isinstance(current[name], bool)

    return all(name in current and holds(name, value) for name, value in wanted.items())


def missing_patterns(
    client: Client, effect: str, kind: str, patterns: Sequence[str], comment: str, lifetime: float | None
) -> list[str]:
    """Return the `patterns` that have no list entry with this comment and lifetime.

    The arguments after `client` are those of `greylist.lists.add`. Imported entries do not count, because they are
    removed with their file.
    """
    wanted = (comment, None if lifetime is None else round(lifetime * 1000))
    found = {
        pattern
        for pattern, entry in _entries(client, effect, kind, patterns)
        if not entry["file"]
        and (entry["comment"], entry["expires_ms"] and entry["expires_ms"] - entry["added_ms"]) == wanted
    }
    return [each for each in patterns if each not in found]


def listed_patterns(client: Client, effect: str, kind: str, patterns: Sequence[str]) -> list[str]:
    """Return the `patterns` that have a list entry with this effect and kind."""
    return list(dict(_entries(client, effect, kind, patterns)))


def _entries(
    client: Client, effect: str, kind: str, patterns: Sequence[str]
) -> Iterator[tuple[str, Mapping[str, Any]]]:
    """Yield a (pattern, entry) pair for each unexpired list entry with this effect and kind and one of the `patterns`.

    Each pattern is spelled as the caller gave it.
    """
    given = {to_key(to_pattern(kind, each)): each for each in patterns}
    page = client.greylist.lists.show(consistency="linearizable")
    while True:
        for entry in page["entries"]:
            is_alike = (entry["effect"], entry["kind"], entry["expired"]) == (effect, kind, False)
            if is_alike and (pattern := given.get(to_key(entry["pattern"]))):
                yield pattern, entry
        if not page["next"]:
            return
        page = client.greylist.lists.show(page["next"])
