"""A pre-forked mail gateway for any release: `python gateway.py SOCKET PROCESSES THREADS DEADLINE SEED`.

The parent uses its worker before it forks. Each thread of each child is a *caller*, which checks new mail until
standard input ends. It prints a line of JSON before each check, and another with the outcome.
"""

import json
import os
import sys
import threading
import time
from random import Random

import raftcluster
from tests.support.varied_mail import varied_mail

LONGEST_PAUSE_SECONDS = 1.5
"""Mail arrives at random times, which leaves processor time for the nodes."""

ending = threading.Event()


def report(line: object) -> None:
    os.write(1, f"{json.dumps(line)}\n".encode())  # A pipe keeps each short write in one piece.


def check_mail(worker: raftcluster.Worker, caller: str, deadline: float) -> None:
    random = Random(caller)
    for number, mail in enumerate(varied_mail(caller)):
        if ending.wait(random.uniform(0, LONGEST_PAUSE_SECONDS)):
            return
        check = {"caller": caller, "mail": mail, "began": time.monotonic()}
        report(check)
        try:
            verdict = worker.greylist.check(**mail, instance=f"{caller}/{number}", deadline=deadline)
            outcome = f"degraded {verdict.reason}" if verdict.degraded else f"{verdict.action} {verdict.reason}"
        except raftcluster.RaftclusterError as error:
            outcome = repr(error)
        report(check | {"outcome": outcome})


def main(socket: str, processes: str, threads: str, deadline: str, seed: str) -> None:
    worker = raftcluster.Worker(socket)
    worker.greylist.check(**next(varied_mail(seed)), deadline=float(deadline))
    report(raftcluster.__file__)
    for process in range(int(processes)):
        if os.fork() == 0:
            names = [f"{seed}/{process}/{thread}" for thread in range(int(threads))]
            callers = [threading.Thread(target=check_mail, args=(worker, name, float(deadline))) for name in names]
            for caller in callers:
                caller.start()
            sys.stdin.read()
            ending.set()
            for caller in callers:
                caller.join()
            os._exit(0)
    for _ in range(int(processes)):
        os.wait()


if __name__ == "__main__":
    main(*sys.argv[1:])
