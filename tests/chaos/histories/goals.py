"""The membership commands: what each should achieve, how it can be mistyped, and what the manual says to do next."""

import random
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace

from tests.chaos.histories.clearing import DESTROY, Clearing
from tests.chaos.histories.history import NAMES, Step
from tests.chaos.histories.terminal import Terminal
from tests.chaos.histories.view import View, committed_view, wait_for
from tests.chaos.stories.hosts import START, Host, Outcome
from tests.chaos.stories.rules import Rule, Violation
from tests.chaos.stories.site import CLUSTER, StorySite
from tests.chaos.stories.story import OBSERVER

PORT = 9777
BAD_NAME = "'no name!'"
BAD_INVITATIONS = ("--address nowhere", "--ttl 0", "--ttl 9999d", "--ttl soon")


@dataclass(frozen=True, eq=False)
class Goal:
    line: str
    """The arguments of `raftcluster`."""
    is_reached: Callable[[View], bool]
    mistakes: Sequence[str]
    """Similar command lines, each of which must be refused."""
    follow_up: Callable[[Outcome], None] = lambda done: None
    """The rest of the manual's procedure, given the outcome of the command."""
    host: Host | None = None
    """The host on which to type the command, unless any member will do."""
    answer: str = CLUSTER
    leaver: Host | None = None
    """The host that is no longer a member once the goal is reached."""
    first_host: Host | None = None
    """The host on which to type the first attempt, if its node runs."""
    is_lasting: bool = True
    """False if an election can also reach or undo the goal."""

    def is_applied(self, view: View) -> bool:
        """Return True if the cluster has done its part. The token of `members replace` also needs the command."""
        return self.is_reached(view) or (self.leaver is not None and self.leaver.name not in view.members)


class Goals:
    """One method for each command. It returns None if the command makes no sense in the cluster `view`."""

    def __init__(
        self, site: StorySite, terminal: Terminal, clearing: Clearing, step: Step, member: Host, dice: random.Random
    ) -> None:
        """`member` is a host that stays in the cluster and keeps running."""
        self._site = site
        self._terminal = terminal
        self._clearing = clearing
        self._step = step
        self._member = member
        self._dice = dice
        self._view = committed_view(member)

    def remove(self, host: Host) -> Goal | None:
        if not self._can_leave(host):
            return None
        node_id = self._view.members[host.name].node_id
        return Goal(
            f"members remove {host.name}",
            lambda view: node_id not in view.node_ids,
            ["members remove nobody", "members remove ''", f"members remove {host.name} {BAD_INVITATIONS[-1]}"],
            lambda done: self._clearing.clear_as_advised(host, done),
            leaver=host,
        )

    def leave(self, host: Host) -> Goal | None:
        """Let the member remove itself."""
        goal = self.remove(host)
        return goal and replace(goal, first_host=host)

    def replace(self, host: Host) -> Goal | None:
        if not self._can_leave(host):
            return None
        old = self._view.members[host.name]
        spare = [each for each in NAMES if each not in self._view.members]
        new = self._dice.choice([host.name, *spare[:1]])
        line = f"members replace {host.name} {new}"

        def follow_up(done: Outcome) -> None:
            self._clearing.clear_removed(host)
            self._reach(self._join(self._clearing.empty_host(new), done.output, old.role))

        mistakes = [
            f"members replace nobody {BAD_NAME}",
            f"members replace {host.name} {BAD_NAME} --address {host.address}",
            f"members replace {host.name} {self._member.name}",
            *(f"{line} {each}" for each in BAD_INVITATIONS),
        ]
        return Goal(
            line,
            lambda view: old.node_id not in view.node_ids and new in view.tokens.values(),
            mistakes,
            follow_up,
            leaver=host,
        )

    def invite(self, host: Host) -> Goal | None:
        if host.name in self._view.members:
            return None
        line = f"invite {host.name}{' --observer' if host.name == OBSERVER else ''}"
        mistakes = [
            f"invite {self._member.name}",
            f"invite {BAD_NAME} --address {host.address}",
            *(f"{line} {each}" for each in BAD_INVITATIONS),
        ]
        earlier = self._view.tokens.keys()
        return Goal(line, lambda view: host.name in map(view.tokens.get, view.tokens.keys() - earlier), mistakes)

    def revoke(self, host: Host) -> Goal | None:
        if not (invitation := self.invite(host)):
            return None
        token = self._reach(invitation).output
        token_id, *_ = committed_view(self._member).tokens.keys() - self._view.tokens.keys()

        def follow_up(done: Outcome) -> None:
            if self._terminal.run(host, self._join(host, token, "voter").line, token).code == 0:
                raise Violation(Rule.TRUE_ERROR, f"{host.name} has joined with a revoked token")
            self._clearing.clear(host)  # A join stores its key before it can learn that the token is revoked.

        mistakes = ["tokens revoke 0123456789abcdef", "tokens revoke ''"]
        return Goal(f"tokens revoke {token_id}", lambda view: token_id not in view.tokens, mistakes, follow_up)

    def join(self, host: Host) -> Goal | None:
        if not (invitation := self.invite(host)):
            return None
        return self._join(host, self._reach(invitation).output, "observer" if host.name == OBSERVER else "voter")

    def _join(self, host: Host, token: str, role: str) -> Goal:
        start = f"join {self._member.name}:{PORT}{self._site.firewall_option}"
        line = f"{start} --node {host.name}"
        mistakes = [f"{start} --node other", f"{start} --node {BAD_NAME}", f"{line} --advertise {host.name}:99999"]
        return Goal(
            line, lambda view: host.name in view.members, mistakes, lambda done: self._start(host, role), host, token
        )

    def rejoin(self, host: Host) -> Goal | None:
        voters = self._view.voters
        if not self._can_leave(host) or (host.name in voters and len(voters) < 3):
            return None
        old = self._view.members[host.name]
        self._site.type(host, "systemctl stop raftcluster")
        return Goal(
            "rejoin",
            lambda view: host.name in view.members and old.node_id not in view.node_ids,
            ["rejoin --invited", f"rejoin {self._member.name}:99999", f"rejoin --node {BAD_NAME}"],
            lambda done: self._start(host, old.role),
            host,
        )

    def role(self, host: Host) -> Goal | None:
        if not self._can_leave(host):
            return None
        role = "observer" if host.name in self._view.voters else "voter"
        return Goal(
            f"members role {host.name} {role}",
            lambda view: view.members[host.name].role == role,
            [f"members role nobody {role}", f"members role {host.name} learner"],
        )

    def rename(self, host: Host) -> Goal | None:
        if host.name not in self._view.members:
            return None
        new = f"new-{host.name}"

        def follow_up(done: Outcome) -> None:
            for line in (f"members remove {host.name}", f"members replace {host.name} {host.name}"):
                if self._terminal.run(self._member, line).code == 0:
                    raise Violation(Rule.TRUE_ERROR, f"`{line}` reports success, but that member is now called {new}")
            self._reach(Goal(f"members rename {new} {host.name}", lambda view: host.name in view.members, ()))
            wait_for(lambda: host.name in committed_view(host).members, Rule.TRUE_ERROR, "the name is not back")
            self._site.type(host, "systemctl restart raftcluster")

        mistakes = [f"{host.name} {BAD_NAME}", f"{host.name} {self._member.name}", f"nobody {self._member.name}"]
        return Goal(
            f"members rename {host.name} {new}",
            lambda view: new in view.members and host.name not in view.members,
            [f"members rename {each}" for each in mistakes],
            follow_up,
        )

    def reuse(self, host: Host) -> Goal | None:
        """Replace the member by a new one of the same name, and then rename that. Stop it first if a quorum remains."""
        if not self._can_leave(host):
            return None
        is_stopped = 2 * len(self._view.voters - {host.name}) > len(self._view.voters)
        if is_stopped:
            self._site.type(host, "systemctl stop raftcluster")
        token = self._terminal.finish(self._member, f"members replace {host.name} {host.name}").output
        self._site.retire(host)
        if is_stopped:
            self._repeat_join(host)
        self._clearing.clear_removed(host)
        self._reach(self._join(host, token, self._view.members[host.name].role))
        return self.rename(host)

    def _repeat_join(self, host: Host) -> None:
        """Repeat the `join` of a host that was removed while it was stopped."""
        if host.last_join is None:
            return
        done = self._terminal.run(host, *host.last_join)
        has_firewall = not self._site.firewall_option
        if done.code == 0 and not (has_firewall and "no member confirms" in done.errors):
            raise Violation(Rule.TRUE_ERROR, f"`join` reports success on {host.name}, which was removed")

    def move(self, host: Host) -> Goal | None:
        """Let the cluster know the member by its IP address instead of its name, or the other way around."""
        if host.name not in self._view.members:
            return None
        [address, *_] = {f"{host.address}:{PORT}", f"{host.name}:{PORT}"} - {self._view.members[host.name].address}
        taken = self._view.members[self._member.name].address
        mistakes = [f"nobody {address}", f"{host.name} {host.name}:99999", f"{host.name} {taken}"]
        return Goal(
            f"members move {host.name} {address}",
            lambda view: view.members[host.name].address == address,
            [f"members move {each}" for each in mistakes],
        )

    def prefer(self, host: Host) -> Goal | None:
        if host.name not in self._view.voters or self._view.preferred == [host.name]:
            return None
        line = f"members prefer {host.name}"
        return Goal(line, lambda view: view.preferred == [host.name], [f"{line} nobody", f"{line} --none"])

    def transfer(self, host: Host) -> Goal | None:
        if host.name not in self._view.voters:
            return None
        mistakes = [f"transfer {each}" for each in ("nobody", *sorted(self._view.members.keys() - self._view.voters))]
        return Goal(f"transfer {host.name}", lambda view: view.leader == host.name, mistakes, is_lasting=False)

    def rotate(self, host: Host) -> Goal:
        exclusion = f" --exclude {self._step.other}" if self._step.manner == "down" else ""
        return Goal(
            f"certs rotate{exclusion}",
            lambda view: view.generation > self._view.generation,
            ["certs rotate --exclude nobody"],
            is_lasting=self._step.manner != "against",  # A removal also renews the certificates.
        )

    def destroy(self, host: Host) -> Goal:
        """The mistakes include those of the commands that a working member has no other use for."""
        mistakes = [
            "destroy --every-node --confirm other",
            f"destroy --this-host --confirm {CLUSTER}",
            f"destroy --this-host --every-node --confirm {CLUSTER}",
            "destroy --tombstone /etc/hosts",
            f"recover --confirm {CLUSTER}",
            "rejoin",
            f"init --name other{self._site.firewall_option}",
            "members confirm-clock 1999-12-31",
            "members rename-product ''",
        ]
        if len(self._view.members) > 1:
            mistakes.append(f"destroy --confirm {CLUSTER}")
        return Goal(DESTROY, lambda view: False, mistakes, host=host)

    def _can_leave(self, host: Host) -> bool:
        """Return True if the host is a member, and a voter remains without it and without a rival's removal."""
        rival = self._step.other if self._step.manner == "against" else ""
        return host.name in self._view.members and bool(self._view.voters - {host.name, self._step.host, rival})

    def _reach(self, goal: Goal) -> Outcome:
        done = self._terminal.finish(goal.host or self._member, goal.line, goal.answer)
        goal.follow_up(done)
        return done

    def _start(self, host: Host, role: str) -> None:
        if self._site.type(host, START).code:
            raise Violation(Rule.TRUE_ERROR, f"{host.name} has joined, but does not start")
        if host not in self._site.in_service:
            self._site.in_service.append(host)
        wait_for(
            lambda: (host.status() or {}).get("role") in (role, "leader"), Rule.ADVICE, f"{host.name} is not a {role}"
        )
