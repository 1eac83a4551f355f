"""An application's own decorators, above and below `@command` and `@read`."""

from functools import wraps

import pytest

from raftcluster import Rejected
from raftcluster.objects import Replicated, command, read
from tests.objects.hosts import handle

pytestmark = pytest.mark.filterwarnings("error::RuntimeWarning")


def traced_without_wraps(function):
    return lambda *arguments, **named: function(*arguments, **named)


def traced(function):
    return wraps(function)(traced_without_wraps(function))


def traced_twice(function):
    return traced(traced(function))


@pytest.mark.parametrize("marker", [command, read])
@pytest.mark.parametrize("decorator", [traced, traced_without_wraps, traced_twice])
@pytest.mark.parametrize("is_in_mixin", [False, True], ids=["in the class", "in a mixin"])
def test_class_with_a_wrong_decorator_order_is_refused(decorator, marker, is_in_mixin):
    def hidden(self) -> None: ...

    members = {"hidden": decorator(marker(hidden))}
    mixin = type("Mixin", (), members if is_in_mixin else {})
    with pytest.raises(Rejected, match=rf"\.hidden is not a {marker.__name__}.*below @{marker.__name__}"):
        type("Mine", (mixin, Replicated), {} if is_in_mixin else members, name="mine")


def test_correct_decorator_order_is_accepted():
    class Mine(Replicated, name="mine"):
        @command
        @traced
        def double(self, number: int) -> int:
            return 2 * number

        @traced
        def caller(self):
            return self.double(2)

        @wraps(double)
        def alias(self, number):
            return self.double(number)

    mine, _ = handle(Mine)
    assert mine.caller() == 4
    assert mine.alias(3) == 6
