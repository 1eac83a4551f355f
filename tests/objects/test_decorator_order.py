"""An application's own decorators, above and below `@command` and `@read`."""

from __future__ import annotations

from functools import wraps

import pytest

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
def test_wrong_decorator_order_is_reported(decorator, marker, caplog):
    advice = rf"Mine\.hidden is not a {marker.__name__}.*below @{marker.__name__}"

    class Mine(Replicated, name="mine"):
        @decorator
        @marker
        def hidden(self) -> None: ...

        @command
        def other(self) -> int:
            return 1

    class Derived(Mine, name="derived"): ...

    assert caplog.text.count(f"{__name__}: Mine.hidden is not a {marker.__name__}") == 1
    derived, _ = handle(Derived)
    assert derived.other() == 1
    with pytest.raises(TypeError, match=advice):
        derived.hidden()


def test_correct_decorator_order_logs_no_warning(caplog):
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
    assert "another decorator" not in caplog.text
