"""Nondeterminism detection: replays a test cluster's commands in other processes and compares the outcomes.

The nodes of a `Cluster` share one process, and therefore the hash seed, clock, time zone and process id, any of which
can differ between real hosts. We replay all calls in the `recording` in a separate process, in which all four are
different. Usually the outcomes match, and we are done.

A mismatch may also be caused by the test, for example if it patched a constant that the replay process sees unpatched.
So we replay in more processes, and blame a command only if those processes disagree with each other.
"""

import json
import os
import reprlib
import subprocess
import sys
import tempfile
import time
import warnings
from collections.abc import Iterator
from pathlib import Path
from typing import Final, NamedTuple

from raftcluster.codec import Value, unpack, unpack_items
from raftcluster.consensus import operations
from raftcluster.internal.system.file_status import exists
from raftcluster.objects.batch_command import calls_in, is_batch, method_of
from raftcluster.testing.agreement import describe_table
from raftcluster.testing.recording import MachineCall, Recording
from raftcluster.testing.replayer import Deviation, ReplayAnswer, read_answer, write_job

PROCESSES: Final = 4
"""Maximum number of replay processes.

If the first process deviates because a two-element set iterates in a different order, there is a 7 in 8 chance that one
of the other three processes disagrees with it, which confirms the nondeterminism.
"""
START_SECONDS: Final = 60.0
"""Base timeout for a replay process. The time for which the cluster has been running is added to it."""
AHEAD_SECONDS: Final = ((400 * 24 + 7) * 60 + 31) * 60 + 17
"""Clock offset for the replay, chosen to change the year, month, day, weekday, hour, minute and second."""
ZONE_MINUTES: Final = 13 * 60 + 30
"""Time zone shift for the replay. It is large enough that either adding or subtracting it changes the date."""

_PROGRAM: Final = """import json, sys
from pathlib import Path
job, answer, ahead = sys.argv[1:]
sys.path[:], sys.argv[:] = json.loads(sys.stdin.read())
from raftcluster.testing.replayer import main
main(Path(job), Path(answer), int(ahead))
"""
"""The replay process's program. It copies our `sys.path` and `sys.argv`, so that imports behave the same."""


class NotReplayed(UserWarning):
    """`Cluster.check` could not replay a state machine in another process. The message says why.

    The nodes were still compared with each other.
    """


class _Environment(NamedTuple):
    """The clock offset and environment variables of one replay process."""

    seconds_ahead: int
    variables: dict[str, str]


class ReplayOutcome(NamedTuple):
    """The result of a replay."""

    findings: list[str]
    """One line for each command whose outcome differs between processes, in log order.

    Each line shows the first call that differs.
    """
    omissions: list[str]
    """One line for each state machine, command or part of the log that could not be compared, with the reason."""

    def warn(self) -> None:
        """Issue a `NotReplayed` warning for each omission, attributed to the caller of `Cluster.check`."""
        for text in self.omissions:
            warnings.warn(text, NotReplayed, stacklevel=3)


class ClusterReplay:
    """The recording of one cluster's state machine calls, and its replay in other processes."""

    def __init__(self) -> None:
        self.recording = Recording()
        self._began = time.monotonic()
        # Number of calls already replayed without a finding. They are not replayed again.
        self._replayed_calls = 0

    def run(self) -> ReplayOutcome:
        """Replay the calls recorded since the last replay that had no findings.

        Starts a process only if one of these calls ran application code that can be replayed.
        """
        calls, is_whole = self.recording.calls()
        own = [call for call in calls[self._replayed_calls :] if not _is_internal(call)]
        obstacles = {call.recipe.class_name: call.recipe.obstacle for call in own if call.recipe.obstacle}
        outcome = ReplayOutcome([], [])
        if not is_whole:
            outcome.omissions.append("the end of the log is not replayed: nodes outside the Cluster have added to it")
        if any(not call.recipe.obstacle for call in own):
            answers = self._run_processes(calls, outcome)
            obstacles |= answers[0].obstacles if answers else {}
            _classify_deviations(calls, answers, outcome)
        outcome.omissions.extend(f"{name} is not replayed: {reason}" for name, reason in obstacles.items())
        if not outcome.findings:
            self._replayed_calls = len(calls)
        return outcome

    def _run_processes(self, calls: list[MachineCall], outcome: ReplayOutcome) -> list[ReplayAnswer]:
        """Run replay processes one at a time, and return their answers.

        Stops once every deviation seen by the first process is confirmed (see `_is_confirmed`), or after `PROCESSES`
        processes. If a process fails, adds an omission to `outcome` and stops.
        """
        answers: list[ReplayAnswer] = []
        seconds = START_SECONDS + time.monotonic() - self._began
        with tempfile.TemporaryDirectory(prefix="raftcluster-replay-") as folder:
            job = Path(folder, "job")
            write_job(job, calls, self._replayed_calls)
            for number, environment in enumerate(_environments()):
                file = Path(folder, f"answer{number}")
                if failure := _run_process(job, file, environment, seconds):
                    outcome.omissions.append(f"the log is not replayed: the other process {failure}")
                    break
                answers.append(read_answer(file))
                if all(_is_confirmed(position, answers) for position in answers[0].deviations):
                    break
        return answers


def _environments() -> Iterator[_Environment]:
    """Yield the environment for each replay process. Only the first has a different clock and time zone."""
    seeds = [str(seed) for seed in range(1, PROCESSES + 2) if str(seed) != os.environ.get("PYTHONHASHSEED")]
    yield _Environment(AHEAD_SECONDS, {"PYTHONHASHSEED": seeds[0], "TZ": _other_zone()})
    for seed in seeds[1:PROCESSES]:
        yield _Environment(0, {"PYTHONHASHSEED": seed})


def _other_zone() -> str:
    """Return a TZ value with a different hour, and if possible a different date. Needs no time zone database."""
    now = time.localtime()
    step = ZONE_MINUTES if now.tm_hour >= 12 else -ZONE_MINUTES
    east = now.tm_gmtoff // 60 + step
    if abs(east) >= 24 * 60:  # `datetime` refuses such an offset.
        east -= 2 * step
    hours, minutes = divmod(abs(east), 60)
    return f"OTHER{'-' if east > 0 else '+'}{hours}:{minutes:02}"


def _run_process(job: Path, answer: Path, environment: _Environment, seconds: float) -> str:
    """Run `job` in a new interpreter, which writes to `answer`. Return an error message, or "" on success."""
    arguments = [str(job), str(answer), str(environment.seconds_ahead)]
    output = answer.with_suffix(".output")
    try:
        with output.open("wb") as file:
            process = subprocess.run(
                [sys.executable, "-W", "ignore", "-P", "-c", _PROGRAM, *arguments],
                env=os.environ | environment.variables,
                input=json.dumps([sys.path, sys.argv], default=str).encode(),
                stdout=file,
                stderr=file,
                timeout=seconds,
                check=False,
            )
    except subprocess.TimeoutExpired:
        return f"did not finish within {seconds:.0f} s"
    except OSError as error:
        return f"failed to start: {error}"
    if process.returncode == 0 and exists(answer):
        return ""
    lines = output.read_text(encoding="utf-8", errors="replace").strip().splitlines() or ["no message"]
    return f"exited with status {process.returncode}: {lines[-1]}"


def _is_confirmed(position: int, answers: list[ReplayAnswer]) -> bool:
    """Return whether the call at `position` is confirmed to be nondeterministic.

    That is the case if the replay processes disagree with each other on its outcome.
    """
    first, *others = (answer.deviations.get(position) for answer in answers)
    return any(each != first for each in others)


def _classify_deviations(calls: list[MachineCall], answers: list[ReplayAnswer], outcome: ReplayOutcome) -> None:
    """Add the first deviating call of each command to `outcome`.

    The call goes into `findings` if the replay processes disagree with each other on it, and otherwise into
    `omissions`.
    """
    deviations = {position: each for answer in answers for position, each in answer.deviations.items()}
    findings: dict[str, str] = {}
    omissions: dict[str, str] = {}
    for position, deviation in sorted(deviations.items()):
        call = calls[position]
        name, text = _describe_call(call)
        text += f" {_describe_deviation(call, deviation)}"
        if _is_confirmed(position, answers):
            findings.setdefault(name, f"{text} in a process with another hash seed, clock and time zone")
        else:
            reason = "it may use something that the test has changed, or that its script computes"
            omissions.setdefault(name, f"{name} is not replayed as it ran: {text} in each other process; {reason}")
    outcome.findings.extend(findings.values())
    outcome.omissions.extend(omissions.values())


def _object_command(call: MachineCall) -> tuple[str, Value] | None:
    """Return the method and arguments of a well-formed command to a replicated object, or None for any other call."""
    match _unpacked(call.command) if call.recipe.is_object else None:
        case [str(method), arguments]:
            return method, arguments
    return None


def _is_internal(call: MachineCall) -> bool:
    """Return whether `call` is one of the library's own commands to a replicated object, such as an announcement."""
    command = _object_command(call)
    return command is not None and command[0].startswith(".")


def _describe_call(call: MachineCall) -> tuple[str, str]:
    """Return the called method's name, and a description of the call with its (possibly shortened) arguments."""
    kind = call.recipe.class_name
    match _object_command(call):
        case (method, dict(arguments)):
            listed = ", ".join(f"{name}={reprlib.repr(value)}" for name, value in arguments.items())
            return f"{kind}.{method}", f"{kind}.{method}({listed})"
    if call.recipe.is_object and is_batch(batch := _unpacked(call.command)):
        name = f"{kind}.{method_of(batch)}"
        return name, f"a batch of {name} with the calls {reprlib.repr(list(calls_in(batch)))}"
    if call.command is None:
        return f"{kind}.tick", f"{kind}.tick()"
    return f"{kind}.apply", f"{kind}.apply({reprlib.repr(_unpacked(call.command))})"


def _describe_deviation(call: MachineCall, deviation: Deviation) -> str:
    if deviation.result != call.result:
        return f"{_describe_result(call.result)} here, but {_describe_result(deviation.result)}"
    recipe = call.recipe
    objects = [recipe.name] if recipe.is_object else []
    tables = {describe_table(f"{recipe.name}.{table}", key, objects) for table, key in deviation.writes}
    return f"leaves different rows in {' and '.join(sorted(tables))}"


def _describe_result(packed: bytes) -> str:
    match unpack_items(packed, "a value that cannot be read"):
        case [operations.DONE, value]:
            return f"returns {reprlib.repr(value)}"
        case [operations.REJECTED, _, message, *_]:
            return f"is rejected with {message!r}"
        case other:
            return f"raises {other[-1]}"


def _unpacked(command: bytes | None) -> Value:
    return None if command is None else unpack(command, limit_bytes=len(command))
