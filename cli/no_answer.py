"""Finds the next step if the node does not answer a request for its status. `status` and `health` share this."""

from __future__ import annotations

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
    """Give an error of the block the next step as its remedy, and keep the step for `explained_step`.

    The block makes one request. `timeout` is its time limit, if the user has chosen one.
    """
    began = time.monotonic()
    try:
        yield
    except RaftclusterError as error:
        # A node whose tick thread hangs says so after the deadline of a call. A process that hangs says nothing.
        is_silent = time.monotonic() - began >= min(timeout, limits.CALL_SECONDS)
        from raftcluster.lifecycle.stopped_host import explain  # It loads parts of a node, which takes time.

        step = explain(data_directory(), error, is_silent=is_silent)
        error.remedy = step.to_remedy() if step.cause == error.message else f"{step.cause}; {step.to_remedy()}"
        click.get_current_context().meta[ERROR_KEYS] = {"next_step": step.to_value()}
        raise


def explained_step() -> NextStep:
    """Return the step for the error that has left `explaining_errors`."""
    step: NextStep = click.get_current_context().meta[ERROR_KEYS]["next_step"]
    return step
