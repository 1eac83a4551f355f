"""A clearer error for a command that was undone because its result was too large to store.

The cluster stores that rejection, so its message cannot change. Instead, the handle rewrites the error afterward to
include the name of the method.
"""

from __future__ import annotations

import re
from typing import Final

from raftcluster.errors import Rejected
from raftcluster.internal import limits

_STORED_TEXT: Final = re.compile(r"an answer of ([0-9]+) bytes")


def explained(error: Rejected, method: str) -> Rejected:
    """If `error` is about a result's size, return one that names `method` and a remedy. Otherwise return `error`."""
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
