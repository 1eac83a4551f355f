"""Diagnostics for a node that does not answer a status request, shared by `status` and `health`."""

import math
import time
from collections.abc import Iterator
from contextlib import contextmanager

import click

from raftcluster.cli.common import ERROR_KEYS, data_directory
from raftcluster.errors import RaftclusterError
from raftcluster.internal import limits
from raftcluster.status import NextStep


@contextmanager
def explaining_errors(timeout: float = math.inf) -> Iterator[None]:
    """Diagnose a `RaftclusterError` raised in the block, and re-raise it with advice on what to do next.

    The advice becomes the error's remedy, and is also saved for `explained_step`. The block should make one request.
    `timeout` is that request's timeout, if the user specified one.
    """
    began = time.monotonic()
    try:
        yield
    except RaftclusterError as error:
        # A node with a hung tick thread reports it after the call timeout. A hung process never answers.
        is_silent = time.monotonic() - began >= min(timeout, limits.CALL_SECONDS)
        from raftcluster.lifecycle.stopped_host import explain  # Slow: imports parts of a node.

        step = explain(data_directory(), error, is_silent=is_silent)
        error.remedy = step.to_remedy() if step.cause == error.message else f"{step.cause}; {step.to_remedy()}"
        click.get_current_context().meta[ERROR_KEYS] = {"next_step": step.to_value()}
        raise


def explained_step() -> NextStep:
    """Return the advice (a `NextStep`) for the error that `explaining_errors` last re-raised."""
    step: NextStep = click.get_current_context().meta[ERROR_KEYS]["next_step"]
    return step
