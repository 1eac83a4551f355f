"""What happens in a story. An event that is impossible by then does nothing, so that any event can be left out."""

from collections.abc import Callable
from pathlib import Path

from tests.chaos.stories.hosts import START, Host
from tests.chaos.stories.operator import PATIENCE_SECONDS, Operator
from tests.chaos.stories.site import StorySite, pause, poll_for
from tests.chaos.stories.story import Story
from tests.chaos.stories.traffic import Traffic, is_ok

RESTART = "systemctl restart raftcluster"
PAUSE_SECONDS = 10.0
HASTY_PAUSE_SECONDS = 1.5
"""A host that goes back by less than a second may not be noticed, as the manual says."""
SELF_CONTAINED = ("abandon", "snapshot", "renew", "add", "remove", "backup", "restore")
"""These events wait for their own effect, and need no long pause."""
CLOCK_ERROR_DAYS = 40
"""Held mail expires after 30 days."""
LARGE_MESSAGES = 12
LARGE_BYTES = 300_000
"""The large messages take about 40 s on a slow line."""


class Events:
    """Each kind of event is a method. Its commands may be refused, because the product has not advised them."""

    def __init__(self, story: Story, site: StorySite) -> None:
        self._story = story
        self._site = site
        self._traffic = Traffic(site)
        self._operator = Operator(site, self._traffic, self.restore)
        self._abandoned: set[Host] = set()
        self._snapshots: dict[Host, set[str]] = {}
        self._backups: list[tuple[Path, set[str]]] = []

    def play(self) -> int:
        """Return the number of items whose loss was unavoidable. Raise `Violation` if the story breaks a rule."""
        site = self._site
        story = self._story
        self._begin(story)
        for event in story.events:
            host = site.host(event.host)
            site.note(f"# EVENT {event}")
            if host in site.in_service or event.kind in ("start", "add"):
                getattr(self, event.kind)(host)
            is_hasty = "hasty" in story.traits or event.kind in SELF_CONTAINED
            self._go_on(HASTY_PAUSE_SECONDS if is_hasty else PAUSE_SECONDS)
        self._operator.follow_advice()
        self._traffic.flow()
        # A fault that was hidden so far may show now. Nothing else may need a step.
        self._operator.follow_advice(spare_steps=0)
        return self._traffic.excused

    def _begin(self, story: Story) -> None:
        """Form the cluster, and give it some data, a backup, and the snapshots that the story needs."""
        self._site.form(story.founders)
        is_formed = any(all(map(is_ok, self._site.in_service)) for _ in poll_for(PATIENCE_SECONDS))
        assert is_formed, "the new cluster does not say OK"
        first = self._site.in_service[0]
        if "distant" in story.traits or any(event.kind == "slow" for event in story.events):
            for _ in range(LARGE_MESSAGES):
                self._traffic.hold(first, LARGE_BYTES)
        self._go_on(0)
        self.backup(first)
        for host in self._site.in_service:
            if ("rollback", host.name) in story.events:
                self.snapshot(host)
        self._go_on(HASTY_PAUSE_SECONDS)

    def _go_on(self, seconds: float) -> None:
        self._traffic.flow()
        pause(seconds)
        self._traffic.take_stock()

    def stop(self, host: Host) -> None:
        self._site.type(host, "systemctl stop raftcluster")

    def kill(self, host: Host) -> None:
        self._site.note(f"# {host.name} loses its power")
        host.power_off()

    def start(self, host: Host) -> None:
        """The host returns with a good line and clock, even if the operator had taken it to be gone."""
        if host in self._abandoned:
            self._abandoned.remove(host)
            self._site.in_service.append(host)
        self._site.repair(host)
        self._site.type(host, START)

    def abandon(self, host: Host) -> None:
        """The host seems dead for good, and the operator follows the advice. Behind a cut line, it keeps running."""
        if self._site.in_service == [host]:
            return
        if host.line != "cut":
            self.kill(host)
        self._abandoned.add(host)
        self._site.retire(host)
        self._traffic.owed[host].clear()
        self._operator.follow_advice()

    def wipe(self, host: Host) -> None:
        """The data's disk is lost. Without a roster the member is gone for good, and the host can be added anew."""
        self._erase(host)
        if self._site.has_roster:
            self._site.type(host, START)
        elif self._site.in_service != [host]:
            self._site.retire(host)

    def reinstall(self, host: Host) -> None:
        """All disks are lost, and with them the mark of a member."""
        self._site.type(host, "rm -rf /var/lib/raftcluster-marks")
        self.wipe(host)

    def snapshot(self, host: Host) -> None:
        if host.has_data and host.has_usable_data:
            self._site.note(f"# a snapshot of {host.name} is taken")
            self._snapshots[host] = set(self._traffic.owed[host])
            host.take_snapshot()

    def rollback(self, host: Host) -> None:
        """The host boots from its latest snapshot."""
        if host in self._snapshots:
            kept = self._snapshots[host] & self._traffic.owed[host]
            self._erase(host)
            self._traffic.owed[host] = kept
            self._site.type(host, f"cp -a /var/lib/snapshot /var/lib/raftcluster && {START}")

    def clock_ahead(self, host: Host) -> None:
        self._boot_with_clock(host, CLOCK_ERROR_DAYS)

    def clock_behind(self, host: Host) -> None:
        self._boot_with_clock(host, -CLOCK_ERROR_DAYS)

    def slow(self, host: Host) -> None:
        self._site.note(f"# the line of {host.name} carries 1 Mbit/s")
        host.set_line("slow")

    def cut(self, host: Host) -> None:
        host.set_line("cut")

    def corrupt(self, host: Host) -> None:
        """The host loses its power, and boots with damaged tables."""
        if (host.data / "tables" / "data.mdb").exists():
            self.kill(host)
            self._site.note(f"# the tables of {host.name} are damaged")
            host.corrupt_tables()
            self._traffic.owed[host].clear()
            self._site.type(host, START)

    def read_only(self, host: Host) -> None:
        """The host loses its power, and boots with a read-only disk."""
        self._boot_with_disk(host, host.make_read_only)

    def unmount(self, host: Host) -> None:
        """The host loses its power, and boots without the volume of its data."""
        self._boot_with_disk(host, host.unmount)

    def hang(self, host: Host) -> None:
        host.hang()

    def block(self, host: Host) -> None:
        """The site's firewall closes the port on all hosts. That shows when this host's node is restarted."""
        for each in self._site.in_service:
            each.block()
        self._site.type(host, RESTART)

    def block_alone(self, host: Host) -> None:
        """The site's firewall closes the port on this host only. Its links stay up."""
        host.block()

    def lose_names(self, host: Host) -> None:
        """No name resolves any more. That shows when this host's node is restarted."""
        self._site.lose_names()
        self._site.type(host, RESTART)

    def move(self, host: Host) -> None:
        """The host boots with another address, and its name still leads to the former one."""
        self.kill(host)
        host.move()
        self._site.type(host, START)

    def renew(self, host: Host) -> None:
        members = host.status()["members"] if host.status() else []
        excluded = "".join(f" --exclude {each['name']}" for each in members if not each["linked"])
        self._site.type(host, f"raftcluster certs rotate{excluded}")

    def add(self, host: Host) -> None:
        site = self._site
        members = site.answering()
        if host in site.in_service or not members:
            return
        self._abandoned.discard(host)
        self._erase(host)
        site.repair(host)
        host.unblock()
        site.update_name(host)
        if "distant" in self._story.traits:
            self.slow(host)
        site.in_service.append(host)
        if site.has_roster:
            site.write_roster()
        if not site.join(host, members[0]):
            site.retire(host)

    def remove(self, host: Host) -> None:
        site = self._site
        answering = site.answering()
        others = [each for each in answering if each is not host]
        if not others:
            return
        if site.type(others[0], f"raftcluster members remove {host.name}").code:
            return
        site.retire(host)
        self._traffic.take_stock()
        owed = self._traffic.owed
        # If the host has answered, then what no other host has taken over is still owed.
        owed[host] = owed[host].difference(*(owed[each] for each in site.in_service)) if host in answering else set()
        if site.has_roster:
            site.write_roster()

    def backup(self, host: Host) -> None:
        file = self._site.folder / f"backup-{len(self._backups)}"
        file.unlink(missing_ok=True)
        items = self._traffic.found_on(host)
        if self._site.type(host, f"raftcluster backup --with-mail {file}").code == 0:
            self._backups.append((file, items))

    def restore(self, host: Host) -> None:
        """The operator chooses to go back to the latest backup, on a mail host if there is one."""
        site = self._site
        host = next((each for each in (host, *site.in_service) if each.name.startswith("mx")), host)
        file, items = self._backups[-1]
        site.remove_obstacles()  # No host could join otherwise.
        for each in site.in_service:
            self._erase(each)
            if each.line == "cut" or (each.clock_error_days and len(site.in_service) > 1):
                site.repair(each)  # No host could join otherwise.
        done = site.type(host, f"raftcluster restore {file} --node {host.name}{site.firewall_option}")
        assert done.code == 0, done.errors
        self._traffic.owed[host] = self._traffic.due_on(host, items)
        site.gather(host)

    def _erase(self, host: Host) -> None:
        if host.is_running:
            self.kill(host)
        host.make_writable()
        host.mount()
        host.power_off()
        self._site.type(host, "rm -rf /var/lib/raftcluster")
        self._traffic.owed[host].clear()

    def _boot_with_disk(self, host: Host, spoil: Callable[[], None]) -> None:
        if host.has_data and "read-only" not in host.faults:
            self.kill(host)
            spoil()
            self._site.type(host, START)

    def _boot_with_clock(self, host: Host, error_days: int) -> None:
        """Two hosts with the same wrong date are believed, so no second clock gets this error."""
        if all(each.clock_error_days != error_days for each in self._site.hosts.values()):
            self.stop(host)
            self._site.note(f"# the clock of {host.name} is off by {error_days:+} days")
            host.set_clock(error_days)
            self._site.type(host, START)
