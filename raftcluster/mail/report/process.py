"""Builds the mail report in a low-priority child process.

A report on a week of mail takes seconds or minutes of CPU time. In a thread of the node, that work would slow down the
mail checks. The node therefore only forwards the log pages that the child requests, without parsing them. The child
exits when the node's end of the pipes is closed.
"""

import subprocess
import sys
import threading
from collections.abc import Mapping
from functools import partial
from typing import IO, Final

from raftcluster import codec
from raftcluster.codec import Value
from raftcluster.errors import RaftclusterError, Unavailable
from raftcluster.mail.maillog.files import LogPage
from raftcluster.mail.maillog.merge import LogMerge, MemberSource, MergedLog, Source
from raftcluster.transport import interpreter

_PROGRAM: Final = f"import os\nos.nice(5)\nfrom {__name__} import main\nmain()"


def make_report(sources: Mapping[str, Source], since: float, closing: threading.Event) -> str:
    """Build the report on these logs in a child process, wait for it, and return it as an HTML `article`.

    Closes the sources. Raises `Unavailable` or `Refusal` on failure.
    """
    try:
        with subprocess.Popen(interpreter.command(_PROGRAM), stdin=subprocess.PIPE, stdout=subprocess.PIPE) as child:
            assert child.stdin
            assert child.stdout
            try:
                _write(child.stdin, [list(sources), since])
                while not closing.is_set():
                    if isinstance(message := _read(child.stdout), str):
                        return message
                    try:
                        _write(child.stdin, list(sources[message[0]](*message[1:])))
                    except RaftclusterError as error:
                        _write(child.stdin, error.message)
                raise Unavailable("the node is closed", subject="report")
            finally:
                child.kill()
    except (OSError, EOFError) as error:
        raise Unavailable(
            f"the report process failed: {error}", subject="report", remedy="try `raftcluster greylist report`"
        ) from error
    finally:
        for source in sources.values():
            if isinstance(source, MemberSource):
                source.close()


def main() -> None:
    """Build the report. This is the entry point of the child process."""
    from raftcluster.mail.report.figures import greylist_report
    from raftcluster.mail.report.page import report_html

    pipes = threading.Lock()
    orphaned = threading.Event()

    def page(name: str, after: int, since: float, wait: float) -> LogPage:
        try:
            with pipes:
                _write(sys.stdout.buffer, [name, after, since, wait])
                answer = _read(sys.stdin.buffer)
        except (OSError, EOFError) as error:
            orphaned.set()
            answer = str(error)
        if isinstance(answer, str):
            raise Unavailable(answer)
        return LogPage(*answer)

    names, since = _read(sys.stdin.buffer)
    sources = {name: partial(page, name) for name in names}
    report = greylist_report(lambda start: MergedLog(LogMerge(sources, start, False, orphaned)), since=since)
    if not orphaned.is_set():
        with pipes:
            _write(sys.stdout.buffer, report_html(report, fragment=True))


def _write(pipe: IO[bytes], message: Value) -> None:
    packed = codec.pack(message)
    pipe.write(len(packed).to_bytes(4) + packed)
    pipe.flush()


def _read(pipe: IO[bytes]) -> Value:
    size = int.from_bytes(pipe.read(4))
    if not size or len(packed := pipe.read(size)) < size:
        raise EOFError("its pipe was closed")
    return codec.unpack(packed)
