"""Explains to a caller that a command was undone because its result was too large to be kept.

The cluster stores that rejection, so its text cannot change. The handle knows the method, and adds it afterwards.
"""

from __future__ import annotations

import re
from typing import Final

from raftcluster.errors import Rejected
from raftcluster.internal import limits

_STORED_TEXT: Final = re.compile(r"an answer of ([0-9]+) bytes")


def explained(error: Rejected, method: str) -> Rejected:
    """Return an error that names `method` and the remedy if `error` is about a result's size, and otherwise `error`."""
    found = _STORED_TEXT.fullmatch(error.message)
    if found is None or error.code != Rejected.code:
        return error
    if int(found[1]) > limits.RESULT_BYTES:
        reason = f"a command may return up to {limits.RESULT_BYTES}"
        remedy = "fetch a large value with `get` or a @read, and change it with a command that does not return it"
    else:
        reason = "the results of the commands that were sent with it have filled their log entry"
        remedy = "call it again"
    return Rejected(f"{method} was undone: it has {error.message}, and {reason}", subject=method, remedy=remedy)
