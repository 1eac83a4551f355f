"""`Rollout`, which installs an artefact on several hosts concurrently and turns them into nodes.

The progress of a push is not recorded anywhere. Each push compares the hosts with the desired state and runs the
missing steps (see `plan`), so it also completes an interrupted push.

`Rollout` continues with the other hosts if one fails. Its callers stop early if the founder of a new cluster fails, or
if any host fails during an upgrade.

If the software cannot be installed, a first push removes its changes from the host, and a later one leaves the previous
release active. Once a host is ready to join, nothing is rolled back, because a member may already know about it. The
next push completes the join.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any, Final

from raftcluster.errors import PushFailed, RaftclusterError
from raftcluster.hosts.installation import existing
from raftcluster.hosts.installation.artefact import NO_EXTENSION, Artefact, has_extension
from raftcluster.hosts.installation.paths import OPTIONS, HostPaths
from raftcluster.hosts.installation.target import InstalledState, TargetHost
from raftcluster.internal.concurrency.threads import ThreadPool

WORKERS: Final = 16


class InstallStep(StrEnum):
    """The installation steps, in order."""

    COPY = "copy"
    INSTALL = "install"
    ARRANGE = "arrange"
    """Create the user, the data directory, the unit and the scripts."""
    SWITCH = "switch"
    """Make the release the active one."""
    ENTER = "join"
    """Create the cluster or join it."""
    START = "start"
    VERIFY = "verify"


_PREPARATION: Final = (InstallStep.COPY, InstallStep.INSTALL, InstallStep.ARRANGE, InstallStep.SWITCH)


def plan(
    found: InstalledState, artefact: Artefact, place: HostPaths, *, enter: bool, upgrade: bool, host: str
) -> list[InstallStep]:
    """Return the steps still needed on a host. Has no side effects.

    If `enter` is true, the host should become a node. If `upgrade` is true, a node of another release is restarted.
    Raises `Refusal` if what the host has is in the way.
    """
    existing.check_existing(found, artefact, place, upgrade=upgrade, host=host)
    if found.node or enter:
        existing.check_service(found, place, host)
    if existing.keeps_program(found, artefact, upgrade=upgrade):
        runs = bool(found.running)
        missing = {}
    else:
        runs = existing.runs_release(found, place, artefact.id)
        copied = found.copied == artefact.hash
        missing = {
            InstallStep.COPY: not copied,
            InstallStep.INSTALL: not copied or not found.installed,
            InstallStep.ARRANGE: found.arranged != place.digest,
            InstallStep.SWITCH: found.current != artefact.id,
        }
    missing |= {
        InstallStep.ENTER: enter and not found.node,
        InstallStep.START: (found.node or enter) and not runs,
        InstallStep.VERIFY: found.node or enter,
    }
    return [step for step, is_missing in missing.items() if is_missing]


@dataclass(frozen=True, slots=True)
class Enrolment:
    """The command that turns a host into a node, and its join token, if any."""

    words: Sequence[str]
    """The arguments for `raftcluster`: an `init` or `join` command."""
    token: str = field(default="", repr=False)


@dataclass(slots=True)
class Work:
    """The installation progress of one host. Not thread-safe."""

    target: TargetHost
    enter: bool = False
    """Whether the host should become a node."""
    is_observer: bool = False
    """Whether the host should join as an observer."""
    options: str = ""
    """`serve` options for this host, in addition to `Rollout.options`."""
    done: list[InstallStep] = field(default_factory=list)
    left: list[InstallStep] = field(default_factory=list)
    found: InstalledState = field(default_factory=InstalledState)
    error: RaftclusterError | None = None
    undone: bool = False
    status: dict[str, Any] = field(default_factory=dict)
    """The node's status as of the `VERIFY` step. Empty until that step has succeeded."""
    keeps_program: bool = False
    """Whether the host goes on with the program that it has, in place of the artefact."""
    is_founder: bool = False
    """Whether the host creates the cluster."""

    def step_name(self, step: InstallStep) -> str:
        """Return the name under which the operator sees a step of this host."""
        return "create" if step is InstallStep.ENTER and self.is_founder else step

    @property
    def name(self) -> str:
        return self.target.name

    @property
    def member_name(self) -> str:
        """The host's name in the cluster. For an existing member, it may differ from the name the operator typed."""
        return str(self.status.get("name", self.name))


@dataclass(frozen=True, slots=True)
class Rollout:
    """The installation of one artefact on several hosts.

    An error stops the work on the affected host, and is stored in its `Work.error`.
    """

    artefact: Artefact
    options: str
    """`serve` options for hosts that do not have an options file yet."""
    say: Callable[[str, str], None]
    """Progress callback. Receives a host name and a message, and may be called from any thread."""

    def look(self, works: Sequence[Work], *, upgrade: bool = False) -> None:
        """Determine the missing steps for each host, without modifying the hosts."""

        def look(work: Work) -> None:
            target = work.target
            work.found = target.look(self.artefact)
            work.keeps_program = existing.keeps_program(work.found, self.artefact, upgrade=upgrade)
            if not work.keeps_program:
                target.check(self.artefact, work.found)
            work.left = plan(
                work.found, self.artefact, target.place, enter=work.enter, upgrade=upgrade, host=target.name
            )
            if note := existing.describe_existing(work.found, target.place):
                self.say(work.name, note)

        self._each(works, look)
        receiving = [each.name for each in works if InstallStep.SWITCH in each.left]
        if receiving and not has_extension(self.artefact):
            self.say(receiving[0], f"warning: {NO_EXTENSION}")

    def prepare(self, works: Sequence[Work], *, switch: bool = True) -> None:
        """Install the artefact on each host. If `switch` is false, the previous release stays active."""

        def prepare(work: Work) -> None:
            self.run_steps(work, _PREPARATION[:-1])
            # This is no step that could be skipped as done, because the application may have changed since.
            if InstallStep.SWITCH in work.left and (note := work.target.prepare_release(self.artefact)):
                self.say(work.name, note)
            if switch:
                self.run_steps(work, (InstallStep.SWITCH,))

        self._each(works, prepare)

    def finish(self, works: Sequence[Work], entry: Callable[[Work], Enrolment] | None = None) -> None:
        """Start and verify each node.

        A host that still has to become a node first runs the `init` or `join` command that `entry` returns for it.
        """

        def finish(work: Work) -> None:
            if InstallStep.ENTER in work.left:
                assert entry is not None, "hosts that are to become nodes have an entry"
                enrolment = entry(work)
                options = self._options_of(work)
                if work.found.adopted and options and not work.target.configure(options):
                    self.say(work.name, f"warning: it keeps the settings in its {OPTIONS}, and does not get {options}")
                work.target.enter(self.artefact, enrolment.words, enrolment.token)
                self._complete(work, InstallStep.ENTER)
            self.run_steps(work, (InstallStep.START, InstallStep.VERIFY))

        self._each(works, finish)

    def start_together(self, works: Sequence[Work]) -> None:
        """Make the artefact the active release of each node, start them all, and then verify them."""
        self._each(works, lambda work: self.run_steps(work, (InstallStep.SWITCH, InstallStep.START)))
        self._each(works, lambda work: self.run_steps(work, (InstallStep.VERIFY,)))

    def _options_of(self, work: Work) -> str:
        return f"{self.options} {work.options}".strip()

    def _complete(self, work: Work, step: InstallStep) -> None:
        """Record that a step was done."""
        work.left.remove(step)
        work.done.append(step)
        self.say(work.name, work.step_name(step))

    def run_steps(self, work: Work, steps: Sequence[InstallStep]) -> None:
        """Run each of `steps` that the host still needs. Errors propagate to the caller."""
        release = work.found.current if work.keeps_program else self.artefact.id
        for step in [each for each in work.left if each in steps]:
            match step:
                case InstallStep.COPY:
                    work.target.copy(self.artefact)
                case InstallStep.INSTALL:
                    work.target.install(self.artefact)
                case InstallStep.ARRANGE:
                    work.target.arrange(self.artefact, self._options_of(work))
                case InstallStep.SWITCH:
                    work.target.switch(self.artefact.id)
                case InstallStep.START:
                    work.target.start(release)
                case InstallStep.VERIFY:
                    work.status = work.target.status(release)
            self._complete(work, step)

    def _each(self, works: Sequence[Work], act: Callable[[Work], None]) -> None:
        def guarded(work: Work) -> None:
            try:
                act(work)
            except RaftclusterError as error:
                work.error = error
                self.say(work.name, f"failed: {error}")
                self._undo(work)

        with ThreadPool(WORKERS, "raftcluster-push") as pool:
            list(pool.map(guarded, [each for each in works if each.error is None]))

    def _undo(self, work: Work) -> None:
        """Clean up a failed host: remove a first installation, or leave the previous release active.

        Does nothing if the host is a node, or if the software was completely installed before the failure.
        """
        if work.found.node or InstallStep.ENTER in work.done or not set(work.left) & set(_PREPARATION):
            return
        try:
            if not work.found.begun:
                work.target.undo()
            elif InstallStep.SWITCH in work.done and work.found.current:
                work.target.switch(work.found.current)
            else:
                return
        except RaftclusterError as error:
            self.say(work.name, f"not undone: {error}")
        else:
            work.undone = True
            self.say(work.name, "restored to its previous state")


def failed(works: Sequence[Work], unreached: Sequence[str] = ()) -> PushFailed | None:
    """Return an error naming the failed hosts, or None if none failed. `unreached` are further failed hosts."""
    hosts = [*(each.name for each in works if each.error is not None), *unreached]
    names = ", ".join(hosts)
    if not names:
        return None
    return PushFailed(
        f"{len(hosts)} of {len(works) + len(unreached)} hosts failed: {names}",
        subject=names,
        remedy="fix the problem listed for each host, then retry: completed steps are skipped",
    )
