"""The default `progress` callback of the operations on a data directory."""

import logging

from raftcluster.internal.reporting.loggers import get_logger

log = get_logger("raftcluster.cluster")


def log_progress(text: str) -> None:
    """Log a step or a warning, so that a program which passes no callback still learns of the warnings."""
    is_warning = text.startswith(("warning: ", "firewall: "))
    log.log(logging.WARNING if is_warning else logging.INFO, "%s", text.removeprefix("warning: "))
