"""The functions that work on a data directory without a running node, bound to the mail extensions."""

import inspect
from collections.abc import Callable
from functools import wraps
from typing import Concatenate

from raftcluster.extension import Extension
from raftcluster.lifecycle import bootstrap, host_teardown
from raftcluster.lifecycle import rejoin as rejoining
from raftcluster.lifecycle import scrub as scrubbing
from raftcluster.lifecycle.backup import recovery
from raftcluster.lifecycle.backup import restore as restoring
from raftcluster.lifecycle.program import LoadMail


def load_mail() -> list[Extension]:
    """Return new instances of the mail extensions.

    The extensions are never opened. The operations use only the parts of an extension that work without a node, such as
    its state machines, folders and recorded files.
    """
    from raftcluster.mail.extensions import MailExtensions

    return list(MailExtensions())


def _with_mail[**P, T](operation: Callable[Concatenate[LoadMail, P], T]) -> Callable[P, T]:
    """Return `operation` with its first parameter bound to `load_mail`."""

    @wraps(operation)
    def with_mail(*arguments: P.args, **named: P.kwargs) -> T:
        return operation(load_mail, *arguments, **named)

    signature = inspect.signature(operation)
    _, *parameters = signature.parameters.values()
    vars(with_mail)["__signature__"] = signature.replace(parameters=parameters)
    with_mail.__module__ = __name__  # So that it can be found here when it is passed to another process.
    return with_mail


join = _with_mail(bootstrap.join)
request_certificate = _with_mail(bootstrap.request_certificate)
import_bundle = _with_mail(bootstrap.import_bundle)
rejoin = _with_mail(rejoining.rejoin)
restore = _with_mail(restoring.restore)
preview = _with_mail(recovery.preview)
recover = _with_mail(recovery.recover)
destroy_host = _with_mail(host_teardown.destroy_host)
scrub = _with_mail(scrubbing.scrub)
