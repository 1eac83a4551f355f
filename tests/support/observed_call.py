"""Shows the values from which a condition computed its result, because that result is usually just `False`."""

import reprlib
import sys
from collections import deque
from collections.abc import Callable, Iterator
from types import CodeType, FrameType

MAX_LINES = 40

_abbreviated = reprlib.Repr()
_abbreviated.maxstring = _abbreviated.maxother = 1000
_abbreviated.maxdict = _abbreviated.maxlist = _abbreviated.maxset = _abbreviated.maxtuple = 12
_abbreviated.maxlevel = 3


def call_and_observe[T](condition: Callable[[], T]) -> tuple[T, list[str]]:
    """Call `condition` once. Return its result, and lines with its variables and the results of its Python calls."""
    here = sys._getframe()
    lines: deque[str] = deque(maxlen=MAX_LINES)

    def is_condition(frame: FrameType) -> bool:
        """The condition's lambdas and comprehensions count as part of it."""
        caller = frame.f_back
        return caller is here or (caller is not None and frame.f_code.co_name.startswith("<") and is_condition(caller))

    def record(frame: FrameType, event: str, result: object) -> None:
        if event != "return" or frame.f_back is None:
            return
        if is_condition(frame):
            lines.extend(_variables(frame))
        elif is_condition(frame.f_back):
            lines.append(f"{frame.f_code.co_qualname} returned {_format(result, frame.f_back.f_code)}")

    previous = sys.getprofile()
    sys.setprofile(record)
    try:
        value = condition()
    finally:
        sys.setprofile(previous)
    return value, list(dict.fromkeys(lines))


def _variables(frame: FrameType) -> Iterator[str]:
    """Describe the frame's variables, and those of their attributes that its code names."""
    code = frame.f_code
    for name, value in frame.f_locals.items():
        if not name.isidentifier() or callable(value):
            continue
        if any("__repr__" in vars(base) for base in type(value).__mro__ if base is not object):
            yield f"{name} = {_format(value, code)}"
        attributes = getattr(value, "__dict__", {})
        for attribute in code.co_names:
            if attribute in attributes:
                yield f"{name}.{attribute} = {_format(attributes[attribute], code)}"


def _format(value: object, reader: CodeType) -> str:
    """Abbreviate a value. Of a long dict, such as a status, keep the keys that `reader` names."""
    if isinstance(value, dict) and len(value) > _abbreviated.maxdict:
        if named := {key: value[key] for key in reader.co_consts if key in value}:
            return f"{_abbreviated.repr(named)} and other keys"
    return _abbreviated.repr(value)
