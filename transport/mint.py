"""Signs a new certificate hierarchy in a child process, which holds the root's private key in memory only.

A node's process runs other threads and application code, and a debugger may attach to it. A key in its memory could be
dumped or swapped out long afterward. The key is therefore confined to a child process:

* The child is a new interpreter, not a fork. It shares no memory and no descriptors except its standard streams, and
  has an empty environment (except for failpoints, in tests). Isolated mode keeps PYTHONPATH and the working directory
  from affecting what it imports, unless the node's own packages come from there (`interpreter.py`).
* It writes no core file, and other processes of the same user cannot attach to it.
* It reads one msgpack value, creates the key, signs, writes one msgpack value of public data, and exits.

Python cannot guarantee that a key is overwritten in memory. What we do guarantee is that the key was never in a file,
and that the process is gone.
"""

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
"""The type of `mint`, and of any substitute for it."""

_PR_SET_DUMPABLE: Final = 4

GENTLE_SECONDS: Final = 10.0
MINT_SECONDS: Final = 60.0
"""Timeout for a child process that runs at normal priority.

The child needs less than a second of CPU time, but at low priority it may get none on a busy host. A low-priority child
is therefore killed after `GENTLE_SECONDS`, and retried at normal priority.
"""
PROMPT: Final = "from raftcluster.transport import mint; mint.run()"
CHILD: Final = f"import os; os.nice(5); {PROMPT}"
"""Python source for the low-priority child process.

The child lowers its priority before the slow imports, so that the node stays responsive. It adds only 5 to its
niceness, because with 10 it would take seconds on a host whose CPUs are all busy.
"""
TRIAL: Final = "from raftcluster.transport import mint; print(mint.__name__)"

_checked_interpreters: Final[set[str]] = set()
"""Paths of the interpreters that have passed `check_interpreter`."""


def check_interpreter(*, again: bool = False) -> None:
    """Raise `Refusal` if the child process that signs certificates cannot run.

    Without this check, the problem would go unnoticed until certificates are due. A trial run takes 0.15 s of CPU time,
    and a successful one is repeated in this process only with `again`, for a package that may have been replaced.
    May be called from any thread except the tick thread.
    """
    executable = interpreter.executable()
    if again or executable not in _checked_interpreters:
        output = _run_child(TRIAL, b"", MINT_SECONDS)
        if output != f"{__name__}\n".encode():
            raise _refusal(f"took longer than {MINT_SECONDS} s" if output is None else f"wrote {output!r:.80}")
        _checked_interpreters.add(executable)


def mint(
    cluster_id: str, generation: int, requests: Mapping[str, bytes], manifest: bytes = b"", *, gently: bool = True
) -> Minted:
    """Create a root, a certificate for each request, and the root's signature over `manifest`. No files are written.

    `requests` maps each node's id to its request (PEM). With `gently`, the first attempt runs at a lower priority. This
    blocks until the child exits, so the tick thread must not call it. Raises `Rejected` for an invalid request or id,
    and `Refusal` if the child cannot run.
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

    Return None if the child takes longer than `seconds`. In that case it is killed, and its root key is gone.
    """
    import subprocess  # The child imports this module, too, and starts faster without these imports.

    from raftcluster.internal.system import directory_owner

    try:
        child: subprocess.CompletedProcess[bytes] = subprocess.run(
            interpreter.command(program),
            input=job,
            capture_output=True,
            close_fds=True,
            env=failpoints.environment(),
            cwd="/",
            timeout=seconds,
            check=False,
            **directory_owner.caller_identity(),
        )
    except subprocess.TimeoutExpired:
        return None
    except OSError as error:
        raise _refusal(f"did not run: {error.strerror}") from error
    if child.returncode != 0 or not child.stdout:
        lines = child.stderr.decode(errors="replace").strip().splitlines() or ["no message"]
        raise _refusal(f"exited with status {child.returncode}: {lines[-1]}")
    return child.stdout


def _refusal(problem: str) -> Refusal:
    executable = interpreter.executable()
    text = f"the process that signs certificates {problem}"
    return Refusal(text, subject=executable, remedy=f"instead of {executable}, {interpreter.REMEDY}")


# The following functions run in the child. After an upgrade, a node that is still running the previous version calls
# the new version's `run`, so its name, input and output must not change.


def run() -> None:
    """Run `main` and exit. An error is written to standard error."""
    try:
        sys.exit(main())
    except RaftclusterError as error:
        sys.exit(f"raftcluster.transport.mint: {error}")


def main() -> int:
    """Sign the job from standard input. A rejected request is reported in the output, with exit status 0."""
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
