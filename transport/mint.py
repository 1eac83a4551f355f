"""Signs a new certificate hierarchy in a child process, which holds the root's private key in memory only.

A node's process has other threads and embedding code, and a debugger may attach to it. A key in its memory could be
dumped or swapped long afterwards. So the key is left to a child:

* The child is a new interpreter, not a fork. It shares no memory and no descriptor but its standard streams, and has no
  environment (except for failpoints, in tests). Isolated mode keeps PYTHONPATH and the working directory from choosing
  what it imports, unless the node has its own packages from there (`interpreter.py`).
* It writes no core file, and other processes of the same user cannot attach to it.
* It reads one msgpack value, creates the key, signs, writes one msgpack value of public data, and exits.

Python cannot guarantee that a key is overwritten in memory. What holds is that no file ever had it, and that the
process is gone.
"""

from __future__ import annotations

import ctypes
import os
import resource
import sys
from collections.abc import Callable, Mapping
from typing import Final

from raftcluster import codec
from raftcluster.errors import RaftclusterError, Refusal, Rejected
from raftcluster.internal import failpoints
from raftcluster.transport import interpreter
from raftcluster.transport.certificates import Minted, issue

Signer = Callable[[str, int, Mapping[str, bytes], bytes], Minted]
"""The type of `mint`, and of any function that takes its place."""

_PR_SET_DUMPABLE: Final = 4

GENTLE_SECONDS: Final = 10.0
MINT_SECONDS: Final = 60.0
"""The child needs less than a second of processor time, but with a lower priority it may get none on a busy host.

So after `GENTLE_SECONDS` another child runs with the normal priority, for up to `MINT_SECONDS`.
"""
PROMPT: Final = "from raftcluster.transport import mint; mint.run()"
CHILD: Final = f"import os; os.nice(5); {PROMPT}"
"""The child lowers its priority before the imports, which take most of the time, so that the node keeps answering.

With a niceness of 10 it would take seconds on a host whose processors are all busy.
"""
TRIAL: Final = "from raftcluster.transport import mint; print(mint.__name__)"

_working: Final[set[str]] = set()
"""The interpreters that have passed the trial."""


def check_interpreter() -> None:
    """Raise `Refusal` if the child cannot run, which would otherwise show only when certificates are due.

    A trial takes 0.15 s of processor time, and one that succeeds is not repeated in this process. Any thread but the
    tick thread may call this.
    """
    executable = interpreter.executable()
    if executable not in _working:
        output = _run_child(TRIAL, b"", MINT_SECONDS)
        if output != f"{__name__}\n".encode():
            raise _refusal(f"took longer than {MINT_SECONDS} s" if output is None else f"wrote {output!r:.80}")
        _working.add(executable)


def mint(
    cluster_id: str, generation: int, requests: Mapping[str, bytes], manifest: bytes = b"", *, gently: bool = True
) -> Minted:
    """Create a root, a certificate for each request, and the root's signature of `manifest`. Nothing is written.

    `requests` maps each node's id to its request (PEM). With `gently`, the child runs at a lower priority. This blocks
    until the child has exited, so any thread but the tick thread may call it. Raises `Rejected` for an invalid request
    or id, and `Refusal` if the child cannot run.
    """
    job = codec.pack([cluster_id, generation, dict(requests), manifest])
    output = _run_child(CHILD, job, GENTLE_SECONDS) if gently else _run_child(PROMPT, job, MINT_SECONDS)
    if output is None:
        output = _run_child(PROMPT, job, MINT_SECONDS)
    if output is None:
        raise _refusal(f"took longer than {MINT_SECONDS} s")
    answer = codec.unpack(output)
    if "rejected" in answer:
        raise Rejected(answer["rejected"], subject=answer["subject"])
    return Minted(answer["root"], answer["certificates"], answer["signature"])


def _run_child(program: str, job: bytes, seconds: float) -> bytes | None:
    """Run `program` in a child process with `job` as its input, and return its output.

    Returns None if the child took longer than `seconds`. It has then been killed, and its root key is gone.
    """
    import subprocess  # The child imports this module, too, and starts faster without this import.

    try:
        child = subprocess.run(
            interpreter.command(program),
            input=job,
            capture_output=True,
            close_fds=True,
            env=failpoints.environment(),
            cwd="/",
            timeout=seconds,
            check=False,
        )
    except subprocess.TimeoutExpired:
        return None
    except OSError as error:
        raise _refusal(f"did not run: {error.strerror}") from error
    if child.returncode != 0 or not child.stdout:
        lines = child.stderr.decode(errors="replace").strip().splitlines() or ["no message"]
        raise _refusal(f"ended with status {child.returncode}: {lines[-1]}")
    return child.stdout


def _refusal(problem: str) -> Refusal:
    executable = interpreter.executable()
    text = f"the process that signs certificates, {executable}, {problem}"
    return Refusal(text, subject=executable, remedy=interpreter.REMEDY)


# The following functions run in the child. After an upgrade, a running node of the previous version starts `run` of the
# new one, so its name, its input and its output must stay.


def run() -> None:
    """Run `main` and exit. An error is written to standard error."""
    try:
        sys.exit(main())
    except RaftclusterError as error:
        sys.exit(f"raftcluster.transport.mint: {error}")


def main() -> int:
    """Sign what standard input asks for. A rejected request is reported in the answer, with the exit status 0."""
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    if ctypes.CDLL(None, use_errno=True).prctl(_PR_SET_DUMPABLE, 0, 0, 0, 0) != 0:
        raise OSError(ctypes.get_errno(), "prctl(PR_SET_DUMPABLE)")
    cluster_id, generation, requests, manifest = codec.unpack(sys.stdin.buffer.read())
    try:
        minted = issue(cluster_id, generation, requests, manifest)
    except Rejected as error:
        answer: dict[str, object] = {"rejected": error.message, "subject": error.subject}
    else:
        answer = {"root": minted.root_pem, "certificates": minted.certificates, "signature": minted.manifest_signature}
    failpoints.reach("mint.signed")
    sys.stdout.buffer.write(codec.pack(answer))
    sys.stdout.buffer.flush()
    failpoints.reach("mint.answered")
    return os.EX_OK
