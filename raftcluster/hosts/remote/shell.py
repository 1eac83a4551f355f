"""The `Shell` interface for running commands on a host, and `LocalShell`, its implementation for this host."""

import os
import selectors
import subprocess
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Final, Protocol

from raftcluster.errors import Refusal, Unavailable
from raftcluster.events.catalogue import printable

SECONDS: Final = 30.0
"""The default command timeout."""
CLOSE_SECONDS: Final = 5.0
OUTPUT_BYTES: Final = 16 * 1024 * 1024
"""Maximum size of each output stream, so that a remote host cannot exhaust our memory."""
LINE_BYTES: Final = 64 * 1024
COMPLAINT_CHARACTERS: Final = 2000
"""The length above which a command's error output is shortened in a message."""


@dataclass(frozen=True, slots=True)
class CommandResult:
    """The exit status and the output of a command."""

    status: int
    out: str
    err: str

    @property
    def complaint(self) -> str:
        """The command's stderr (or else stdout) on a single printable line, for use in error messages.

        A long text loses its middle: an error of raftcluster begins with the cause, and a traceback ends with it.
        """
        text = " ".join((self.err.strip() or self.out).split())
        if len(text) > COMPLAINT_CHARACTERS:
            half = COMPLAINT_CHARACTERS // 2
            text = f"{text[:half].rsplit(' ', 1)[0]} [...] {text[-half:].split(' ', 1)[-1]}"
        return printable(text) or f"exit {self.status}"


class Shell(Protocol):
    """An interface for running commands on a host. Implementations are thread-safe."""

    @property
    def host(self) -> str:
        """The host's name, for use in messages."""
        ...

    def run(self, command: Sequence[str], stdin: str = "", seconds: float = SECONDS) -> CommandResult:
        """Run a command to completion. Pass secrets and long input through `stdin`, never as arguments.

        A nonzero exit status is returned, not raised.

        Raises:
            Refusal: The local process (the command itself, or ssh) cannot be started.
            Unavailable: The host is unreachable, or the command timed out or printed too much. The command may have
                run, so whoever runs one that changes something must not pass this class on to the user.
        """
        ...

    def start(self, command: Sequence[str]) -> RunningCommand:
        """Start a command that exits when its standard input closes. Raises `Refusal` if it cannot be started."""
        ...


class RunningCommand:
    """A command whose output is read while it runs. Not thread-safe."""

    def __init__(
        self, command: Sequence[str], env: Mapping[str, str] | None = None, *, stdin: str = "", mark: str = ""
    ) -> None:
        """Start the command and write `stdin` to it, which must fit in the pipe buffer.

        If `mark` is given, only the output between two lines that end with it is returned.

        Raises:
            Refusal: The command cannot be started.
        """
        self._process = start_process(command, subprocess.DEVNULL, env)
        self._name = command[0]
        self._buffer = b""
        self._mark = mark
        self._is_between_marks = not mark
        assert self._process.stdin is not None
        with suppress(BrokenPipeError):  # the command has exited, which `line` will report
            os.write(self._process.stdin.fileno(), stdin.encode())

    def line(self, seconds: float) -> str:
        """Return the next line of output. Raises `Unavailable` on a timeout.

        Returns "" at end of file, or if the line is longer than about `LINE_BYTES`.
        """
        end = time.monotonic() + seconds
        while (line := self._read_line(end, seconds)) is not None:
            if self._mark and line.endswith(self._mark):
                self._is_between_marks = not self._is_between_marks
            elif self._is_between_marks:
                return line
        return ""

    def _read_line(self, end: float, seconds: float) -> str | None:
        assert self._process.stdout is not None
        with selectors.DefaultSelector() as selector:
            selector.register(self._process.stdout, selectors.EVENT_READ)
            while b"\n" not in self._buffer:
                if (left := end - time.monotonic()) < 0 or not selector.select(left):
                    raise Unavailable(f"{self._name} printed nothing within {seconds:.0f} s", subject=self._name)
                data = os.read(self._process.stdout.fileno(), 4096)
                if not data or len(self._buffer) > LINE_BYTES:
                    return None
                self._buffer += data
        line, _, self._buffer = self._buffer.partition(b"\n")
        return line.decode(errors="replace")

    def close(self) -> None:
        """Close the command's pipes and wait for it to exit, killing it after `CLOSE_SECONDS`. Idempotent."""
        for pipe in (self._process.stdin, self._process.stdout):
            if pipe is not None:
                pipe.close()
        try:
            self._process.wait(CLOSE_SECONDS)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()


@dataclass(frozen=True, slots=True)
class LocalShell:
    """A `Shell` that runs commands on the local host as the current user."""

    host: str = "this host"

    def run(self, command: Sequence[str], stdin: str = "", seconds: float = SECONDS) -> CommandResult:
        return run(command, stdin, seconds)

    def start(self, command: Sequence[str]) -> RunningCommand:
        return RunningCommand(command)


def run(command: Sequence[str], stdin: str, seconds: float, env: Mapping[str, str] | None = None) -> CommandResult:
    """Run a local command to completion.

    Raises:
        Refusal: The command cannot be started.
        Unavailable: The command did not finish within `seconds`, or printed more than `OUTPUT_BYTES` to one stream.
    """
    with start_process(command, subprocess.PIPE, env) as process:
        try:
            out, err = _exchange(process, command[0], stdin.encode(), time.monotonic() + seconds)
            return CommandResult(process.wait(seconds), out.decode(errors="replace"), err.decode(errors="replace"))
        except subprocess.TimeoutExpired as error:
            raise Unavailable(f"{command[0]} did not finish within {seconds:.0f} s", subject=command[0]) from error
        finally:
            process.kill()


def start_process(command: Sequence[str], stderr: int, env: Mapping[str, str] | None) -> subprocess.Popen[bytes]:
    """Start a local command with unbuffered pipes for its input and output. Raises `Refusal` if that fails."""
    try:
        return subprocess.Popen(
            command, bufsize=0, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=stderr, env=env
        )
    except OSError as error:
        name = command[0]
        raise Refusal(f"{name} did not run: {error}", subject=name, remedy=f"install {name}") from error


def _exchange(process: subprocess.Popen[bytes], name: str, stdin: bytes, end: float) -> tuple[bytes, bytes]:
    """Like `Popen.communicate`, but raise `Unavailable` on excessive output. Raises `TimeoutExpired` at `end`."""
    assert process.stdin is not None and process.stdout is not None and process.stderr is not None
    output = {process.stdout.fileno(): bytearray(), process.stderr.fileno(): bytearray()}
    os.set_blocking(process.stdin.fileno(), False)
    left = memoryview(stdin)
    with selectors.DefaultSelector() as selector:
        for descriptor in output:
            selector.register(descriptor, selectors.EVENT_READ)
        selector.register(process.stdin, selectors.EVENT_WRITE)
        while selector.get_map():
            ready = selector.select(max(0.0, end - time.monotonic()))
            if not ready:
                raise subprocess.TimeoutExpired(name, 0)
            for key, _ in ready:
                if key.fd in output:
                    data = os.read(key.fd, 64 * 1024)
                    output[key.fd] += data
                    if len(output[key.fd]) > OUTPUT_BYTES:
                        raise Unavailable(f"{name} printed more than {OUTPUT_BYTES} bytes", subject=name)
                    if not data:
                        selector.unregister(key.fd)
                    continue
                try:
                    left = left[os.write(key.fd, left[: 64 * 1024]) :] if left else left
                except BrokenPipeError:  # the command did not read all its input
                    left = left[:0]
                if not left:
                    selector.unregister(process.stdin)
                    process.stdin.close()
    out, err = output.values()
    return bytes(out), bytes(err)
