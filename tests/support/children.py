"""Child processes for tests and benchmarks. Reads have timeouts, and no child outlives its parent."""

import queue
import subprocess
import sys
import threading
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import IO, Protocol

import psutil

STOP_SECONDS = 10.0
TAIL_BYTES = 4000


class Child:
    """A running program, whose output goes to `log`.

    With `pipes`, only its standard error goes there, and its standard output is read with `line`.

    The kernel kills the child when the thread that started it exits (`setpriv --pdeathsig`). Start it from a thread
    that lives as long as the child is needed.
    """

    def __init__(
        self,
        name: str,
        arguments: Sequence[str],
        log: Path,
        *,
        env: Mapping[str, str] | None = None,
        pipes: bool = False,
    ) -> None:
        self.name = name
        self.log = log
        with log.open("ab") as output:
            self.process = self._start(arguments, output, env, pipes)
        self._lines: queue.Queue[str | None] = queue.Queue()  # None marks the end of the output.
        self._reader = threading.Thread(target=self._read, daemon=True, name=f"output of {name}")
        if pipes:
            self._reader.start()

    def _start(
        self, arguments: Sequence[str], output: IO[bytes], env: Mapping[str, str] | None, pipes: bool
    ) -> subprocess.Popen[str]:
        process = subprocess.Popen(
            ["setpriv", "--pdeathsig", "KILL", "--", *arguments],
            stdin=subprocess.PIPE if pipes else subprocess.DEVNULL,
            stdout=subprocess.PIPE if pipes else output,
            stderr=output,
            text=True,
            env=env,
        )
        self.counters = psutil.Process(process.pid)
        return process

    def _read(self) -> None:
        assert self.process.stdout is not None
        for line in self.process.stdout:
            self._lines.put(line.rstrip("\n"))
        self._lines.put(None)

    def line(self, timeout: float) -> str:
        """Return the next line of output. Fail with the end of the log if none arrives within `timeout` seconds."""
        try:
            line = self._lines.get(timeout=timeout)
        except queue.Empty:
            raise AssertionError(f"{self.name} said nothing within {timeout} s:\n{self.tail()}") from None
        if line is None:
            self._lines.put(None)  # for `rest`
        assert line is not None, f"{self.name} will say nothing more:\n{self.tail()}"
        return line

    def rest(self) -> list[str]:
        """Return the unread lines of output. The process must have exited."""
        assert self.process.poll() is not None, f"{self.name} still runs"
        return list(iter(self._lines.get, None))

    def tell(self, line: str) -> None:
        """Write one line to its standard input."""
        assert self.process.stdin is not None, f"{self.name} was started without pipes"
        self.process.stdin.write(line + "\n")
        self.process.stdin.flush()

    def tail(self) -> str:
        """Return the end of the log."""
        return self.log.read_bytes()[-TAIL_BYTES:].decode(errors="replace")

    def alive(self) -> bool:
        """Return True if the process is running. Otherwise fail with the end of its log."""
        status = self.process.poll()
        assert status is None, f"{self.name} ended with {status}:\n{self.tail()}"
        return True

    def stop(self, seconds: float = STOP_SECONDS) -> int:
        """Send SIGTERM, and SIGKILL after `seconds`. Return the exit status, which is negative for a signal.

        This may be called more than once.
        """
        if self.process.poll() is None:
            self.process.terminate()
            try:
                self.process.wait(seconds)
            except subprocess.TimeoutExpired:
                return self.kill()
        return self._release()

    def kill(self) -> int:
        """Send SIGKILL to simulate a crash, and return the exit status."""
        self.process.kill()
        self.process.wait()
        return self._release()

    def _release(self) -> int:
        if self._reader.is_alive():
            self._reader.join(STOP_SECONDS)
        for pipe in (self.process.stdin, self.process.stdout):
            if pipe is not None:
                with suppress(BrokenPipeError):  # Closing flushes buffered input, which has no reader now.
                    pipe.close()
        return int(self.process.returncode)


class LoadGenerator(Protocol):
    """Sends requests on its own thread."""

    def start(self) -> None: ...

    def end(self) -> None:
        """Stop the thread, and wait for it."""


def run_until_input(generators: Iterable[LoadGenerator]) -> None:
    """In a child process: start the generators, print "begun", and stop them at a line or EOF on standard input."""
    generators = list(generators)
    for generator in generators:
        generator.start()
    print("begun", flush=True)
    sys.stdin.readline()
    for generator in generators:
        generator.end()
