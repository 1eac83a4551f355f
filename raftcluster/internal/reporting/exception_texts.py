"""Formats an exception from application code for the error that the caller receives."""

from typing import Final

EXCEPTION_CHARACTERS: Final = 500
"""Length to which an exception's message is truncated, since it may quote a whole value. The log has the full text."""


def text_of(error: BaseException) -> str:
    """Return the exception's message, truncated and safe to encode, or "" if it has none."""
    try:
        text = str(error)
    except Exception:  # noqa: BLE001 - The `__str__` of a program's own class may raise anything.
        return ""
    return text[:EXCEPTION_CHARACTERS].encode("utf-8", "backslashreplace").decode()


def described(name: str, text: str) -> str:
    """Return an exception's class name, followed by its message if it has one."""
    return f"{name}: {text}" if text else name
