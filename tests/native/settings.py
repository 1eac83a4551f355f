"""The values with which the differential tests vary each field of the greylist's `Settings`."""

from typing import Literal, get_args, get_origin, get_type_hints

from raftcluster.mail.greylist.machine.settings import Settings

SAMPLES = {
    "delay": [60, 600],
    "window": [7_200],
    "life": [200_000],
    "access_line_delay": [900],
    "network4": [1, 16, 32],
    "network6": [3, 48, 57, 65, 128],
    "auto_allow": [0, 1, 2, 3],
    "text": ["%r waits %s"],
    "header": ["", "waited %s s"],
    "dnsbl": ["blocklist.example"],
    "inherited": ["postgrey/24/64/4000000000"],
}
"""Values for the numbers and texts, whose types do not list them. Every combination must be valid."""


def other_values(name: str, kind: object) -> list:
    """Return values of a setting other than its default."""
    default = getattr(Settings(), name)
    if kind is bool:
        return [not default]
    if get_origin(kind) is Literal:
        return [choice for choice in get_args(kind) if choice != default]
    assert name in SAMPLES, f"add values for the setting {name} to SAMPLES in tests/native/settings.py"
    return SAMPLES[name]


SETTINGS = {name: other_values(name, kind) for name, kind in get_type_hints(Settings).items()}


def draw_changes(chance, count: int) -> dict:
    """Return changes of `count` random settings. None restores a default."""
    return {name: chance.choice([*SETTINGS[name], None]) for name in chance.sample(list(SETTINGS), count)}
