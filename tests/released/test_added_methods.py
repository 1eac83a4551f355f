"""A member that a built-in class has gained since its first release gives way to a program's own of that name."""

import inspect

import pytest

from raftcluster import objects
from tests.released import surface
from tests.released.releases import RELEASES

pytestmark = pytest.mark.slow

EXPORTED = [getattr(objects, name) for name in objects.__all__]
BUILT_IN = [each for each in EXPORTED if inspect.isclass(each) and issubclass(each, objects.Replicated)]
RELEASED_WITHOUT_THE_MARK = {
    "Counter": {"aclear", "acontains", "aget", "alen"},
    "Dict": {"aclear", "acontains", "aget", "aitems", "akeys", "alen", "avalues"},
    "Set": {"aclear", "acontains", "alen"},
}
"""These have had precedence since 0.3. Marking them now would change the classes that were written since then."""


def unmarked_members(kind):
    """Return the public members that the class's first release lacked, and that do not have `@added`."""
    prefix = f"raftcluster.objects.{kind.__name__}"
    first = next((each for each in map(surface.recorded, RELEASES) if prefix in each), None)
    if first is None:  # No program can have a subclass yet.
        return set()
    later = {name for name in surface.public_members(kind) if f"{prefix}.{name}" not in first}
    unmarked = {name for name in later if not getattr(inspect.getattr_static(kind, name, None), "is_added", False)}
    return unmarked - RELEASED_WITHOUT_THE_MARK.get(kind.__name__, set())


@pytest.mark.parametrize("kind", BUILT_IN)
def test_new_member_of_a_built_in_class_is_marked_as_added(kind):
    assert unmarked_members(kind) == set(), "decorate these with `added` of raftcluster/objects/methods.py"


def test_new_method_without_the_mark_is_detected(monkeypatch):
    monkeypatch.setattr(objects.Dict, "popitem", lambda self: None, raising=False)
    monkeypatch.setattr(objects.Queue.retry, "is_added", False)
    assert unmarked_members(objects.Dict) == {"popitem"}
    assert unmarked_members(objects.Queue) == {"retry"}
