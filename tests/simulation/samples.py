"""How many seeds of each profile are run each night. tests/GUARANTEES.md publishes these numbers."""

from tests.simulation import clones, rollbacks
from tests.simulation.profiles import PROFILES
from tests.simulation.simulation import LIGHT

EACH_NIGHT = {
    **dict.fromkeys(PROFILES, 40),
    **dict.fromkeys(LIGHT, 200),
    # These runs are cheap, and some of their failures show in only one of several thousand.
    **dict.fromkeys(rollbacks.PROFILES, 700),
    **dict.fromkeys(clones.PROFILES, 300),
}
