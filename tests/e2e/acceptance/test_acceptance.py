"""The acceptance run: a new operator follows the manual, on machines that have only what it lists.

The product is that of HEAD, or of the commit in the variable COMMIT.
"""

import itertools
import json
import re
import time
from pathlib import Path

import pytest

from raftcluster.hosts.installation.paths import DIRECTORY
from tests.e2e.acceptance import manual, ways
from tests.e2e.acceptance.images import Images
from tests.e2e.acceptance.premises import booted, full_name
from tests.e2e.acceptance.terminal import Terminal
from tests.e2e.installed import unit_property
from tests.e2e.site import PREFIX
from tests.support.helpers import eventually
from tests.support.made_once import MakeOnce

pytestmark = pytest.mark.nightly(part="acceptance")

WAYS = {
    "package": ways.Package,
    "pip": ways.Pip,
    "setup": ways.Setup,
    "wizard": ways.Wizard,
    "mixed": ways.SetupOnPackage,
}
SUITES = {"debian12": "bookworm", "debian13": "trixie"}
CONFIRMATION = {"cluster's name": ways.CLUSTER}
SECONDS = 180
SERIAL = itertools.count(1)
RECIPIENT_REFUSED = 24
"""An exit code of swaks."""


@pytest.mark.parametrize("name", WAYS)
@pytest.mark.parametrize("release", SUITES)
def test_documented_commands_install_operate_and_destroy_a_cluster(
    release: str, name: str, make_once: MakeOnce, tmp_path: Path
) -> None:
    way = WAYS[name](Images(SUITES[release], make_once))
    with booted(tmp_path, way.host_root(), way.workstation_root()) as site:
        mx1, mx2, mx3, mx4 = site.mail_hosts

        # Form a cluster of three hosts.
        way.prepare(site)
        way.form(site)
        check_members(way, [mx1, mx2, mx3])
        for host in (mx1, mx2, mx3):
            connect_postfix(site.far, host)

        # A mail that mx1 has deferred is accepted at mx2.
        mx1.type(manual.RETRY.command("greylist settings"))
        delay = check_deferred(site.far, manual.RETRY.command("--server mx1"))
        wait_for_delay(site.far, mx1, delay)
        check_retry_accepted(site.far, mx2)
        assert re.search(r"(?s)mx1.*\bnew\b.*mx2.*\bwaited\b", mx1.type(manual.RETRY.command("raftcluster logs")))

        # Add a host, which then knows that sender too.
        way.add(site, mx4)
        check_members(way, site.mail_hosts)
        connect_postfix(site.far, mx4)
        check_retry_accepted(site.far, mx4)

        # Remove a host, and clear it.
        mx1.type(manual.REMOVE.command("members remove"))
        check_members(way, [mx1, mx2, mx4])
        check_stopped(mx3)
        disconnect_postfix(mx3)
        preview_and_destroy(mx3, manual.CLEAR)
        check_cleared(way, mx3)

        # Reuse that host under the same name.
        way.add(site, mx3)
        check_members(way, site.mail_hosts)
        connect_postfix(site.far, mx3)
        check_retry_accepted(site.far, mx3)

        # Tear the cluster down. Mail then passes at its first attempt.
        for host in site.mail_hosts:
            disconnect_postfix(host)
        preview_and_destroy(mx1, manual.DESTROY)
        for host in site.mail_hosts:
            check_cleared(way, host)
            site.far.type(new_mail(host))


def check_members(way: ways.Way, hosts: list[Terminal]) -> None:
    """Check that exactly these hosts vote, and that each runs the expected installation, now and after a reboot."""

    def roles() -> dict[str, str]:
        members = json.loads(hosts[0].type("raftcluster members --json"))
        return {member["name"]: member["role"] for member in members}

    eventually(lambda: roles() == {full_name(host): "voter" for host in hosts}, SECONDS, "the hosts are the voters")
    for host in hosts:
        process = f"/proc/{unit_property(host.machine, 'MainPID')}"
        assert ("/native/extension." in host.machine.output_of("cat", f"{process}/maps")) == way.has_extension
        command_line = host.machine.output_of("cat", f"{process}/cmdline")
        assert command_line.startswith(f"{way.home}/"), "the service runs another installation"
        assert host.type("realpath $(command -v raftcluster)").startswith(f"{way.home}/")
        assert unit_property(host.machine, "UnitFileState") == "enabled"
        assert "raftcluster_" in host.type("nft list tables")


def connect_postfix(far: Terminal, host: Terminal) -> None:
    """Connect Postfix, and see it defer a mail. An accepted mail proves less, because mail passes without a node."""
    host.type(manual.CONNECT_POSTFIX.command("restrictions.saved"))
    for line in manual.CONNECT_POSTFIX.block("postfix reload"):
        host.type(line)
    check_deferred(far, new_mail(host))


def disconnect_postfix(host: Terminal) -> None:
    host.type(manual.UNDO.command("postconf"))
    host.type(manual.UNDO.command("postfix reload"))


def new_mail(host: Terminal) -> str:
    """Return the command that sends the host a mail from a domain that has not been seen yet."""
    line = manual.FIRST_MAIL.command("swaks").replace("mx1", host.machine.name)
    return line.replace("example.net", f"sender{next(SERIAL)}.example")


def check_deferred(far: Terminal, swaks: str) -> int:
    """Send a mail that must be greylisted, and return the seconds after which the reply says to retry."""
    reply = re.search(r"<\*\* 450 .*Greylisted, retry in (\d+) s", far.type(swaks, exit_code=RECIPIENT_REFUSED))
    assert reply
    return int(reply[1])


def wait_for_delay(far: Terminal, host: Terminal, seconds: int) -> None:
    """Wait as long as the reply has said, and until the cluster's clock agrees. Asking it counts as no attempt."""
    due = time.monotonic() + seconds
    sender, recipient = re.findall(r"--(?:from|to) (\S+)", manual.RETRY.command("swaks"))
    explain = f"raftcluster greylist explain {far.machine.address} {sender} {recipient}"
    eventually(lambda: time.monotonic() >= due and "waited" in host.type(explain).split(), SECONDS, "the delay is over")


def check_retry_accepted(far: Terminal, host: Terminal) -> None:
    assert "<-  250 2.1.5 Ok" in far.type(manual.RETRY.command("--server mx2").replace("mx2", host.machine.name))


def preview_and_destroy(host: Terminal, section: manual.Section) -> None:
    preview = section.command("--dry-run")
    host.type(preview)
    host.type(preview.removesuffix(" --dry-run"), CONFIRMATION)


def check_stopped(host: Terminal) -> None:
    """Check that the service ends, and that systemd does not take that for a failure."""
    ended = ("inactive", "failed")
    eventually(lambda: unit_property(host.machine, "ActiveState") in ended, SECONDS, "the service has ended")
    assert "raftcluster" not in host.type("systemctl --failed --no-pager")


def check_cleared(way: ways.Way, host: Terminal) -> None:
    """Check that only what the manual names remains of the node and of the program."""
    check_stopped(host)
    assert set(host.machine.run("ls", "-A", DIRECTORY).stdout.split()) <= {"destroyed", "DESTROYED"}
    assert "raftcluster" not in host.type("nft list tables")
    host.type(f"test ! -e {PREFIX}")
    if way.keeps_program:
        host.type("raftcluster version")
        assert unit_property(host.machine, "UnitFileState") == "enabled"
    else:
        host.type("raftcluster version", exit_code=127)
        assert unit_property(host.machine, "LoadState") == "not-found"
