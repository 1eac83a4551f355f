"""Loads running policy servers, of raftcluster or postgrey, with greylist checks of made-up mail.

Exits with 0 if every check wrote a record, 1 if not, 2 for wrong arguments, and 130 if interrupted.
"""

import argparse
import json
import os
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterable, Sequence
from pathlib import Path
from secrets import token_hex
from typing import Final

from benchmarks.live import report
from benchmarks.live.origins import RECIPIENT_DOMAIN, draw_origins
from benchmarks.live.report import Outcomes, Result
from benchmarks.live.target import CannotMeasure, Target
from benchmarks.support import go, mail

WARM_UP_SECONDS: Final = 1
INTERRUPTED: Final = 130

WARNING: Final = """\
Warning: this adds records to the greylist, one for every two checks, and loads the servers fully.
Meanwhile, real mail may be answered late or pass without greylisting.
Each check also stays in the statistics and in the mail log, where it may displace older entries.

"""
CLEAN_UP: Final = f"""\
To delete the records of all runs, and no others, run this on one node:

    raftcluster greylist forget --recipient-domain {RECIPIENT_DOMAIN}

Otherwise they expire after the retry window, by default two days. With postgrey or `privacy`, that is the only way.
"""


def _parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="./run bench", description=__doc__)
    add = parser.add_argument
    add(
        "--policy",
        nargs="*",  # With "+", `--policy --help` would be an error.
        action="extend",
        type=Target.parse,
        required=True,
        metavar="ADDRESS",
        help="of each policy server: HOST:PORT, inet:HOST:PORT or unix:/PATH",
    )
    add("--seconds", type=int, default=20, help="the measured time (default: %(default)s)")
    add("--connections", type=int, default=64, help="in total, each with one check in flight (default: %(default)s)")
    options = parser.parse_args()
    if not options.policy:
        parser.error("--policy needs the address of at least one policy server; there is no default")
    if options.seconds < 1:
        parser.error("--seconds must be at least 1")
    if options.connections < len(options.policy):
        parser.error(f"--connections must be at least {len(options.policy)}, one for each address")
    return options


def _build_client() -> Path:
    try:
        return go.build(stdlib_only=True)
    except (OSError, subprocess.SubprocessError) as error:
        raise CannotMeasure(
            f"cannot build the load client, which needs Go 1.19 or later and write access to {go.BUILD}: {error}"
        ) from None


def _write_mail(file: Path, targets: Sequence[Target]) -> None:
    """Write origins whose mail all of the servers will greylist."""
    for target in targets:
        target.require_greylisting()
    with_names = all(target.greylists_named_clients() for target in targets)
    if not with_names:
        print("Only suspicious clients are greylisted here, so the made-up clients have no host names.")
    mail.write_origins(file, draw_origins(with_names=with_names))


def _follow(lines: Iterable[str], endpoints: Sequence[str], seconds: int) -> Result:
    """Show the load client's progress, and return its result."""
    outcomes = [Outcomes()] * len(endpoints)
    elapsed = -WARM_UP_SECONDS
    has_ended = False
    for message in map(json.loads, lines):
        if isinstance(message, dict):
            return Result(outcomes, message["seconds"], dict(message["microseconds"]))
        if message == "end":
            has_ended = True
            print("Waiting for the last answers.\n", flush=True)
        elif isinstance(message, list):
            before, outcomes = outcomes, [Outcomes(**each) for each in message]
            elapsed += 1
            if not has_ended:
                label = f"{elapsed}/{seconds} s" if elapsed > 0 else "warm-up"
                print(report.progress(label, endpoints, before, outcomes), flush=True)
    raise CannotMeasure("the load client ended without a result")


def _measure(client: Path, origins: Path, options: argparse.Namespace) -> int:
    """Run the load, print its summary, and return the exit code."""
    endpoints = [target.endpoint for target in options.policy]
    command = [
        *(str(client), "-live", "-peer", "policy", "-endpoints", ",".join(endpoints), "-mail", str(origins)),
        *("-inflight", str(options.connections), "-seconds", str(options.seconds), "-warmup", str(WARM_UP_SECONDS)),
        *("-word", mail.sender_word(token_hex())),  # The senders of an earlier run would not be new.
    ]
    # The client has its own process group, so that it survives Ctrl-C to report. It stops when its input is closed,
    # which also happens if this process is killed.
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, process_group=0) as load:
        stdin, stdout = load.stdin, load.stdout
        assert stdin is not None and stdout is not None
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGTSTP):  # Ctrl-Z must not leave the load running.
            signal.signal(number, lambda *_: stdin.close())
        signal.signal(signal.SIGPIPE, signal.SIG_DFL)  # End quietly if a reader such as `tee` has gone.
        result = _follow(stdout, endpoints, options.seconds)
        is_interrupted = stdin.closed
    if is_interrupted:
        print("Interrupted. These are the figures so far.")
    print(*report.summary(endpoints, result), "", CLEAN_UP, sep="\n", end="")
    total = Outcomes.total(result.outcomes)
    return INTERRUPTED if is_interrupted else int(total.undecided + total.failed > 0)


def main() -> int:
    options = _parse_arguments()
    try:
        print(WARNING + CLEAN_UP, flush=True)
        if sys.stdin.isatty():
            input("Press Enter to start, or Ctrl-C to cancel. ")
        print(f"Preparing {options.seconds} s of load on {options.connections} connections.", flush=True)
        client = _build_client()
        with tempfile.TemporaryFile() as file:  # It has no name, so a killed run leaves nothing behind.
            origins = Path(f"/proc/{os.getpid()}/fd/{file.fileno()}")
            _write_mail(origins, options.policy)
            return _measure(client, origins, options)
    except CannotMeasure as error:
        print(f"./run bench: {error}", file=sys.stderr)
        return 1
    except KeyboardInterrupt, EOFError:
        print("\nCanceled before the load began.", file=sys.stderr)
        return INTERRUPTED


if __name__ == "__main__":
    sys.exit(main())
