"""The real faults that `both_ways` causes, each with the alarm that it must raise.

A fault is a function that sets a site up, and returns a context manager factory. The fault lasts while that context is
entered. Ending it sends no mail, and restarts no node whose alarm is judged.
"""

import itertools
import shutil
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

from raftcluster.mail.policy.limits import POLICY_CONNECTIONS
from raftcluster.mail.quarantine.incoming import QUARANTINE_INCOMING_MESSAGES
from tests.chaos.volumes import FaultyVolume, mount, umount
from tests.long.alarms.sites import Host, Site
from tests.support.helpers import eventually, free_ports
from tests.support.name_server import NameServer
from tests.support.policy_client import PolicyClient
from tests.support.receivers import StreamReceiver

Fault = Callable[[], AbstractContextManager[object]]

EXTENSION = """
from pathlib import Path
from raftcluster.extension import Extension

class Flaky(Extension):
    name = "flaky"

    def alarms(self):
        Path(__file__).with_name("needed").read_text()
        return {}
"""


class Case(NamedTuple):
    """A fault, and the alarm that it must raise."""

    code: str
    set_up: Callable[[Site], Fault]
    words: str = ""
    """Part of the alarm's text, for a code that has several causes."""

    @property
    def name(self) -> str:
        return self.set_up.__name__


@contextmanager
def between(begin: Callable[[], object], end: Callable[[], object]) -> Iterator[None]:
    begin()
    yield
    end()


@contextmanager
def moved_away(path: Path) -> Iterator[None]:
    away = path.rename(path.with_name(f"{path.name}.away"))
    yield
    away.rename(path)


@contextmanager
def unwritable(folder: Path) -> Iterator[None]:
    """Put a file in a folder's place, which stops root, too."""
    with moved_away(folder):
        folder.touch()
        yield
        folder.unlink()


def killed(host: Host) -> Fault:
    return partial(between, host.kill, host.start)


def quarantine_folder_unwritable(site: Site) -> Fault:
    site.start(quarantine=True)
    return partial(unwritable, site.mx1.directory / "quarantine")


def quarantine_clients_stall(site: Site) -> Fault:
    @contextmanager
    def stalled() -> Iterator[None]:
        with ExitStack() as clients:
            accepted = 0
            while accepted < QUARANTINE_INCOMING_MESSAGES:  # A message of the traffic may have a place for a moment.
                lmtp = clients.enter_context(closing(site.connect_to_quarantine()))
                lmtp.ehlo()
                lmtp.mail("a@example.net")
                lmtp.rcpt("b@example.org")
                accepted += lmtp.docmd("DATA")[0] == 354
            yield

    site.start(quarantine=True)
    return stalled


def quarantine_full(site: Site) -> Fault:
    def fill() -> None:
        for lines in (1000, 100, 10):
            with suppress(OSError):
                while True:
                    site.hold(lines * f"{98 * 'x'}\r\n")

    site.start("--quarantine-size", "1M", quarantine=True)
    return partial(between, fill, lambda: site.mx1.client.quarantine.discard_many(site.held[:]))


def policy_connections_used_up(site: Site) -> Fault:
    @contextmanager
    def idle_clients() -> Iterator[None]:
        with ExitStack() as clients:
            while (count := site.mx1.client.status()["policy"]["connections"]) < POLICY_CONNECTIONS:
                for _ in range(POLICY_CONNECTIONS - count + 1):  # A connection of the traffic may be about to end.
                    clients.enter_context(PolicyClient(site.mx1.policy))
            yield

    site.start()
    return idle_clients


def socket_folder_gone(site: Site) -> Fault:
    folder = site.folder / "sockets"
    folder.mkdir()
    site.start("--workers", str(folder / "w"))
    return partial(moved_away, folder)


def shared_tables_unwritable(site: Site) -> Fault:
    @contextmanager
    def change_is_refused() -> Iterator[None]:
        with unwritable(folder):
            site.mx1.client.files.put("a.txt", f"{next(numbers)}\n", force=True)
            yield

    folder, numbers = site.folder / "shared", itertools.count()
    site.start("--files", str(folder))
    site.mx1.client.files.put("a.txt", "first\n", force=True)
    eventually((folder / "a.txt").exists, what="the first table")
    return change_is_refused


def backup_folder_unwritable(site: Site) -> Fault:
    @contextmanager
    def backup_is_refused() -> Iterator[None]:
        folder = site.folder / f"backups-{next(numbers)}"
        site.mx1.client.backups.schedule(str(folder), every=3600)
        eventually(lambda: site.mx1.client.backups.status()["files"], what="the first backup")
        shutil.rmtree(folder)  # So the next backup is due.
        folder.touch()
        yield
        folder.unlink()
        folder.mkdir()

    numbers = itertools.count()
    site.start()
    return backup_is_refused


def syslog_receiver_down(site: Site) -> Fault:
    (port,) = free_ports(1)
    receiver = site.stack.enter_context(StreamReceiver(port))
    site.start()
    site.mx1.client.config.local.set("local/maillog/export", f"tcp://127.0.0.1:{port}")
    return partial(between, receiver.stop, receiver.start)


def name_server_silent(site: Site) -> Fault:
    server = site.stack.enter_context(NameServer())
    site.start("--nameserver", server.address)
    return partial(between, server.awake.clear, server.awake.set)


def training_left_on(site: Site) -> Fault:
    site.start()
    configure = site.mx1.client.greylist.configure
    return partial(between, lambda: configure({"training": True}), lambda: configure({"training": False}))


def extension_hook_fails(site: Site) -> Fault:
    (site.folder / "flaky.py").write_text(EXTENSION)
    (site.folder / "needed").touch()
    site.start("--app", f"{site.folder}/flaky.py:Flaky")
    return partial(moved_away, site.folder / "needed")


def voter_killed(site: Site) -> Fault:
    site.start(others={"mx2": "voter", "mx3": "voter"})
    return killed(site.hosts[2])


def majority_killed(site: Site) -> Fault:
    site.start(others={"mx2": "voter"})
    return killed(site.hosts[1])


def one_of_two_voters_stopped(site: Site) -> Fault:
    site.start(others={"mx2": "voter"})
    return partial(between, site.hosts[1].stop, site.hosts[1].start)


def observer_killed(site: Site) -> Fault:
    site.start(others={"web1": "observer"})
    return killed(site.hosts[1])


def filled_disk(site: Site, free_bytes: int) -> Fault:
    """Run mx1 on a small file system. The fault leaves `free_bytes` of it."""

    def fill() -> None:
        with ballast.open("wb", buffering=0) as file, suppress(OSError):
            while not free_bytes or shutil.disk_usage(site.folder).free > free_bytes:
                file.write(bytes(65536))

    mount("-t", "tmpfs", "-o", "size=128m,mode=700", "tmpfs", str(site.folder))
    site.stack.callback(umount, site.folder)
    ballast = site.folder / "ballast"
    site.start()
    return partial(between, fill, ballast.unlink)


def disk_nearly_full(site: Site) -> Fault:
    return filled_disk(site, 10 * 2**20)


def disk_full(site: Site) -> Fault:
    return filled_disk(site, 0)


def disk_slower_than_the_deadline(site: Site) -> Fault:
    volume = site.stack.enter_context(closing(FaultyVolume(site.folder / "mx1", seed=1, parallel=True)))
    site.start("--deadline", "0.5s")
    return partial(between, lambda: volume.command(delay=0.8), lambda: volume.command(delay=0))


CASES = (
    Case("maillog-export", syslog_receiver_down),
    Case("backup", backup_folder_unwritable),
    Case("member-down", voter_killed),
    Case("no-quorum", majority_killed),
    Case("one-copy", one_of_two_voters_stopped),
    Case("observers-down", observer_killed),
    Case("background", quarantine_folder_unwritable, "the quarantine is not accepting mail"),
    Case("background", quarantine_clients_stall, "the quarantine is not accepting mail"),
    Case("background", socket_folder_gone, "cannot be recreated"),
    Case("degraded", policy_connections_used_up),
    Case("degraded", disk_slower_than_the_deadline),
    Case("storage", disk_full),
    Case("disk-low", disk_nearly_full),
    Case("quarantine-full", quarantine_full),
    Case("config", shared_tables_unwritable),
    Case("dns", name_server_silent),
    Case("training", training_left_on),
    Case("extension", extension_hook_fails),
)
"""The slowest come first, because only a few sites start at once."""
