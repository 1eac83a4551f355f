"""Plays a history: runs each command in its manner, and compares what it says with what the cluster does."""

import json
import random
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from raftcluster.errors import Rejected, StorageRefusal
from tests.chaos.histories.clearing import DESTROY, Clearing
from tests.chaos.histories.goals import Goal, Goals
from tests.chaos.histories.history import REMOVALS, History, Step, is_playable
from tests.chaos.histories.terminal import SIGNALS, Claim, Command, Terminal
from tests.chaos.histories.view import View, committed_view, local_view, wait_for
from tests.chaos.stories.hosts import COMMAND_SECONDS, START, Host, Outcome
from tests.chaos.stories.operator import Operator
from tests.chaos.stories.rules import Rule, Violation
from tests.chaos.stories.site import StorySite, pause, poll_for
from tests.chaos.stories.traffic import COPY_SECONDS, Traffic, is_ok

WRITE_SECONDS = 0.2
"""Pause between the writes that accompany a command."""
MEAN_DELAY_SECONDS = 0.15
WATCH_SECONDS = 0.05
LONGEST_HESITATION_SECONDS = 5.0
"""An interrupted command is run again either while the cluster still works on it, or afterward."""
LONGEST_SILENCE_SECONDS = 2.0
"""How long before a command a host may fall silent. Its links outlast that, so it still seems to be up."""
LATE_EFFECT_SECONDS = 3.0
"""How long a cluster that is complete again is watched for the effect of a command that was "not applied"."""
SINGLE_RUNS = ("once", "mistyped", "lost-after")
"""The manners in which a command that has succeeded is not run again."""
FAULTS = ("down", "crash", "lost-during")
"""The manners in which a host fails before the command has ended."""


class Player:
    """A step that is impossible by its turn does nothing, so that any step can be left out."""

    def __init__(self, history: History, site: StorySite) -> None:
        self._history = history
        self._site = site
        self._dice = random.Random()
        self._terminal = Terminal(site)
        self._clearing = Clearing(site, self._terminal, self._dice)
        self._traffic = Traffic(site)
        self._stop_writing: Callable[[], None] = lambda: None
        self._operator = Operator(site, self._traffic, _refuse_restore)

    def play(self) -> int:
        """Return the number of items whose loss was unavoidable. Raise `Violation` if the history breaks a rule."""
        site = self._site
        for name in self._history.founders:
            self._clearing.empty_host(name)
        if "trial" in self._history.traits:
            self._hold_trial()
        site.form(self._history.founders)
        for step in self._history.events:
            if site.in_service:
                self._take(step)
        if site.in_service:
            self._take(Step("destroy", site.in_service[0].name))
        return self._traffic.excused

    def _hold_trial(self) -> None:
        """Form a cluster and destroy it, which leaves its tombstone on each host."""
        site = self._site
        site.form(self._history.founders)
        wait_for(self._is_quiet, Rule.ADVICE, "the trial cluster is not OK")
        self._terminal.finish(site.in_service[0], DESTROY)
        for host in site.in_service:
            self._clearing.check(host)

    def _take(self, step: Step) -> None:
        site = self._site
        self._settle()
        site.note(f"# STEP {step}")
        self._dice.seed(f"{self._history} {step}")
        names = {each.name for each in site.in_service}
        if step.command == "destroy" and step.host not in names:
            step = step._replace(host=min(names))
        if not is_playable(step, names):
            step = Step(step.command, step.host)
        host = self._clearing.empty_host(step.host)
        member = self._dice.choice([each for each in site.in_service if each.name not in step[1::2]] or [host])
        goals = Goals(site, self._terminal, self._clearing, step, member, self._dice)
        if (member is host and step.command != "destroy") or not (goal := getattr(goals, step.command)(host)):
            site.note("# the step is impossible")
            return
        if step.command == "reuse":  # Its preparation has changed the members.
            self._settle()
        if step.manner == "mistyped":
            self._mistype(goal, member)
        if step.command == "destroy":
            self._tear_down(step, goal)
            return
        rival = goals.remove(site.host(step.other)) if step.manner == "against" else None
        with self._writing():
            if step.manner == "silent":
                self._remove_despite_silence(goal, site.host(step.other), member)
            else:
                self._pursue(step, [goal, rival] if rival else [goal], member)

    def _settle(self) -> None:
        """Follow the advice until all is OK, and check that all acknowledged data is on every host, old and new."""
        site = self._site
        self._stop_writing()  # The latest write is always still on its way to some host.
        if not self._is_quiet():
            self._operator.follow_advice()
            wait_for(self._is_quiet, Rule.ADVICE, "the certificates are still being renewed")
        self._traffic.flow()
        self._traffic.take_stock()
        self._check_survival()
        if set(committed_view(site.in_service[0]).members) != {each.name for each in site.in_service}:
            raise Violation(Rule.TRUE_OK, f"the members are not {[each.name for each in site.in_service]}")

    def _check_survival(self) -> None:
        for _ in poll_for(COPY_SECONDS):
            if (shortfall := self._traffic.shortfall()) is None:
                return
        raise shortfall

    def _is_quiet(self) -> bool:
        hosts = self._site.in_service
        views = [local_view(each) for each in hosts]
        is_complete = all(view and not view.is_renewing and len(view.members) == len(hosts) for view in views)
        return is_complete and all(map(is_ok, hosts)) and all(map(self._reaches_all, hosts))

    def _mistype(self, goal: Goal, member: Host) -> None:
        host = goal.host or member
        before = committed_view(member), self._identity(host)
        for line in goal.mistakes:
            done = self._terminal.run(host, line, goal.answer)
            after = committed_view(member), self._identity(host)
            if Claim.of(done) is not Claim.REFUSED or after != before:
                changes = f"has changed {before} to {after}" if after != before else "has changed nothing"
                raise Violation(Rule.BAD_ARGUMENTS, f"`{line[:80]}` exits with {done.code}, and {changes}")

    def _identity(self, host: Host) -> dict[str, object]:
        """Return the host's node.json, without the addresses that a running node stores there by itself."""
        metadata = json.loads((host.data / "node.json").read_bytes()) if host.has_data else {}
        return {name: value for name, value in metadata.items() if name != "known_addresses"}

    def _pursue(self, step: Step, goals: list[Goal], member: Host) -> None:
        """Run the commands in the step's manner, judge their outcomes, and run them again until they succeed."""
        before = committed_view(member)
        outcomes = self._attempt(step, goals, member)
        if step.manner == "lost-during":
            [(goal, done)] = outcomes
            if step.command in REMOVALS and done.code == 0:
                self._site.retire(goal.leaver)
                self._tolerate_loss(self._site.host(step.other), member)
            self._outlive(self._site.host(step.other), goals[0])
            return
        if step.manner == "down":
            self._site.type(self._site.host(step.other), START)
        if step.manner in SIGNALS:
            pause(self._dice.uniform(0, LONGEST_HESITATION_SECONDS))
        if step.manner in FAULTS:
            wait_for(lambda: self._reaches_all(member), Rule.ADVICE, f"{step.other} is not back")
        for goal, done in outcomes:
            self._judge(step, goal, done, member, before)

        finished = []
        for goal, done in dict(outcomes).items():
            if done.code or step.manner not in SINGLE_RUNS:
                done = self._repeat(step, goal, member, is_done=done.code == 0)
            if goal.leaver:
                self._site.retire(goal.leaver)
            finished.append((goal, done))
        # A host that joins or leaves has more to do after the command, and only a leaver can do that later.
        if step.manner == "lost-after" and step.command in ("join", "rejoin"):
            goal, done = finished.pop()
            goal.follow_up(done)
            self._settle()
        if step.manner == "lost-after" and not self._tolerate_loss(self._site.host(step.other), member):
            self._outlive(self._site.host(step.other), goals[0])
            return
        for goal, done in finished:
            goal.follow_up(done)

    def _remove_despite_silence(self, goal: Goal, silent: Host, member: Host) -> None:
        """Remove a member just after another has fallen silent for good.

        If the running voters are a majority, counting the one that is to leave, they must get rid of both.
        """
        site = self._site
        voters = committed_view(member).voters
        site.note(f"# {silent.name} falls silent")
        silent.hang()
        pause(self._dice.uniform(0, LONGEST_SILENCE_SECONDS))
        self._terminal.run(goal.first_host or member, goal.line)
        self._kill(silent)
        if 2 * len(voters - {silent.name}) <= len(voters):
            self._outlive(silent, goal)
            return
        site.retire(goal.leaver)
        self._remove_lost(silent, member)
        goal.follow_up(self._terminal.finish(member, goal.line, rule=Rule.TOLERANCE))

    def _attempt(self, step: Step, goals: list[Goal], member: Host) -> list[tuple[Goal, Outcome]]:
        """Run each goal's command once in the step's manner."""
        site = self._site
        other = site.host(step.other) if step.other else None
        if step.manner == "down":
            self._kill(other)
        if step.manner == "together":
            goals = goals * 2
        before = local_view(member)
        hosts = [each.host or self._choose_terminal(step, each, goals) for each in goals]
        commands = [self._terminal.begin(host, goal.line, goal.answer) for host, goal in zip(hosts, goals, strict=True)]
        if step.manner in (*SIGNALS, "crash", "lost-during"):
            self._wait_for_moment(commands[0], member, before)
            if step.manner in SIGNALS:
                commands[0].interrupt(step.manner)
            else:
                self._kill(other)
        if step.manner == "crash":
            pause(self._dice.uniform(0, 2))
            site.type(other, START)
        return [(goal, command.wait()) for goal, command in zip(goals, commands, strict=True)]

    def _choose_terminal(self, step: Step, goal: Goal, goals: list[Goal]) -> Host:
        """Return any running member, even one that is about to crash, or that alone is to be removed."""
        if goal.first_host and goal.first_host.is_running:
            return goal.first_host
        can_be_leaver = step.command == "remove" and len(goals) == 1
        leavers = [] if can_be_leaver else [each.leaver for each in goals]
        return self._dice.choice([each for each in self._site.in_service if each.is_running and each not in leavers])

    def _wait_for_moment(self, command: Command, member: Host, before: View | None) -> None:
        """Wait for a random time. Mostly count it from the command's first effect, which a busy machine delays."""
        if self._dice.random() < 0.7:
            for _ in poll_for(COMMAND_SECONDS, WATCH_SECONDS):
                view = local_view(member)
                if not command.is_running or view != before or (view and view.is_renewing):
                    break
        pause(self._dice.expovariate(1 / MEAN_DELAY_SECONDS))

    def _judge(self, step: Step, goal: Goal, done: Outcome, member: Host, before: View) -> None:
        """Check what the exit code has claimed. All hosts are running again."""
        claim = Claim.of(done)
        said = f"`{goal.line}` has said {claim.value!r} (exit code {done.code}: {done.errors.strip()})"
        is_locked_out = step.manner == "together" and goal.host and done.code == StorageRefusal.exit_code
        if claim is Claim.REFUSED and step.manner not in FAULTS and not is_locked_out:
            rule = Rule.TRUE_ERROR if done.code == Rejected.exit_code else Rule.GOAL
            raise Violation(rule, f"{said}, although it is valid and no host has failed")
        if not goal.is_lasting:
            return
        if claim is Claim.DONE and not goal.is_reached(view := committed_view(member)):
            raise Violation(Rule.TRUE_ERROR, f"{said}, but the cluster has {view}")
        if claim is Claim.IN_PROGRESS:
            wait_for(lambda: goal.is_applied(committed_view(member)), Rule.TRUE_ERROR, f"nothing is done, but {said}")
        if claim in (Claim.REFUSED, Claim.TRY_AGAIN) and step.manner != "together":
            for _ in poll_for(LATE_EFFECT_SECONDS):
                view = committed_view(member)
                if goal.is_applied(view) or (view != before and step.manner != "against"):
                    raise Violation(Rule.TRUE_ERROR, f"{said}, but {before} has become {view}")

    def _repeat(self, step: Step, goal: Goal, member: Host, *, is_done: bool) -> Outcome:
        before = committed_view(member)
        done = self._terminal.finish(goal.host or member, goal.line, goal.answer)
        after = committed_view(member)
        if not goal.is_reached(after) and (goal.is_lasting or step.manner not in (*FAULTS, "against")):
            raise Violation(Rule.GOAL, f"`{goal.line}` has succeeded, but the cluster has {after}")
        if is_done and step.manner != "against" and after.node_ids != before.node_ids:
            raise Violation(Rule.GOAL, f"`{goal.line}` was done, and has now changed {before} to {after}")
        return done

    def _tolerate_loss(self, lost: Host, member: Host) -> bool:
        """Lose a host for good, and remove it. Return False if it cannot be removed, because a majority is gone."""
        voters = local_view(member).voters & {each.name for each in self._site.in_service}
        self._kill(lost)
        if 2 * len(voters - {lost.name}) <= len(voters):
            return False
        self._remove_lost(lost, member)
        return True

    def _remove_lost(self, lost: Host, member: Host) -> None:
        self._site.retire(lost)
        wait_for(lambda: lost.name in _unlinked(member), Rule.TRUE_OK, f"{lost.name} is still shown as linked")
        self._terminal.finish(member, f"members remove {lost.name}", rule=Rule.TOLERANCE)
        self._clearing.clear(lost)

    def _outlive(self, lost: Host, goal: Goal) -> None:
        """Give up the goal and the lost host, and let the advice lead the other hosts to OK. Then clear the rest."""
        site = self._site
        self._stop_writing()
        site.retire(lost)
        self._traffic.owed[lost].clear()
        if goal.host and goal.host not in site.in_service:
            self._clearing.clear(goal.host)
        self._operator.follow_advice()
        for host in site.hosts.values():
            if host not in site.in_service and self._clearing.differences(host):
                self._clearing.clear(host)

    def _tear_down(self, step: Step, goal: Goal) -> None:
        """Destroy the cluster. Only a host that has failed, or has lost its quorum, may need a command of its own."""
        site = self._site
        before = committed_view(goal.host)
        outcomes = self._attempt(step, [goal], goal.host)
        is_done = any(Claim.of(done) is Claim.DONE for _, done in outcomes)
        if step.manner == "down":
            if any(done.code == 0 for _, done in outcomes):
                raise Violation(Rule.TRUE_ERROR, f"`{goal.line}` reports success, but {step.other} is down")
            site.type(site.host(step.other), START)
        if not is_done and step.manner != "lost-during":
            for _, done in outcomes:
                if Claim.of(done) in (Claim.REFUSED, Claim.TRY_AGAIN):
                    self._judge(step, goal, done, goal.host, before)
        if step.manner != "lost-during" and not (is_done and step.manner in SINGLE_RUNS):
            self._terminal.finish(goal.host, goal.line)
        for host in sorted(site.hosts.values(), key=lambda each: each.name == step.other):
            is_stranded = host.name == step.other or (step.manner == "lost-during" and not is_done)
            if is_stranded and step.manner == "lost-during" and self._has_quorum(host):
                self._terminal.finish(host, goal.line)
            elif is_stranded:
                self._clearing.clear(host)
            self._clearing.check(host)
        site.in_service.clear()

    def _has_quorum(self, host: Host) -> bool:
        """Return True if a majority of the voters that the host lists is running."""
        view = local_view(host)
        return bool(view) and 2 * sum(self._site.host(each).is_running for each in view.voters) > len(view.voters)

    def _reaches_all(self, member: Host) -> bool:
        """Return True if the member has a leader, and a link to each other member whose node runs."""
        stopped = {each.name for each in self._site.hosts.values() if not each.is_running}
        return bool((member.status() or {}).get("leader")) and _unlinked(member) <= stopped

    def _kill(self, host: Host) -> None:
        self._site.note(f"# the node of {host.name} is killed")
        host.kill()

    @contextmanager
    def _writing(self) -> Iterator[None]:
        """Meanwhile, offer changes to all members in turn."""
        is_over = threading.Event()

        def write() -> None:
            while True:
                for host in list(self._site.in_service):
                    if is_over.wait(WRITE_SECONDS):
                        return
                    self._traffic.change(host)

        def stop() -> None:
            is_over.set()
            writer.join()

        writer = threading.Thread(target=write, name="writer")
        self._stop_writing = stop
        writer.start()
        try:
            yield
        finally:
            stop()


def _unlinked(member: Host) -> set[str]:
    return {each["name"] for each in (member.status() or {}).get("members", ()) if not each["linked"]}


def _refuse_restore(host: Host) -> None:
    raise Violation(Rule.SURVIVAL, f"{host.name} advises a restore, although a host with all data is left")
