"""The rules for a host that has raftcluster already: whether it keeps that program, and what the operator is told."""

from raftcluster.errors import Refusal
from raftcluster.hosts.installation.artefact import Artefact
from raftcluster.hosts.installation.paths import PACKAGE_COMMAND, UNIT, HostPaths
from raftcluster.hosts.installation.target import InstalledState


def keeps_program(found: InstalledState, artefact: Artefact, *, upgrade: bool) -> bool:
    """Return whether the host goes on with the program that it has, in place of `artefact`.

    An adopted program is never replaced. Another build of the same version is replaced on a node only by an upgrade.
    """
    is_other_build = found.version == artefact.version and found.current != artefact.id
    return bool(found.adopted) or (found.node and is_other_build and not upgrade)


def runs_release(found: InstalledState, place: HostPaths, release: str) -> bool:
    """Return whether the host's node is running the release with this id."""
    return found.running == f"{place.prefix}/releases/{release}/venv/bin/python"


def check_existing(found: InstalledState, artefact: Artefact, place: HostPaths, *, upgrade: bool, host: str) -> None:
    """Raise `Refusal` if the host's installation can be neither used nor replaced."""
    if found.adopted:
        if upgrade and found.version != artefact.version:
            raise Refusal(
                f"{host} has version {found.version} from another installation, which push leaves alone",
                subject=host,
                remedy=f"upgrade {describe_program(found.adopted)} in the way in which it was installed, "
                'see "Upgrade the hosts" in docs/cluster/upgrade.md, and name only the other hosts here',
            )
    elif found.node and not upgrade:
        is_same = found.current == artefact.id or found.version == artefact.version
        if not is_same or (found.running and not runs_release(found, place, found.current)):
            release = "" if is_same else found.version or found.current
            raise Refusal(
                f"{host} is a node of another release" + (f", {release}" if release else ""),
                subject=host,
                remedy="`raftcluster push --upgrade` with the names of the members replaces the program, node by node",
            )


def check_service(found: InstalledState, place: HostPaths, host: str) -> None:
    """Raise `Refusal` if starting the host's service would start another node than the one in `place`."""
    if found.other_directory:
        raise Refusal(
            f"the service on {host} is for another data directory",
            subject=host,
            remedy=f"give -C {found.other_directory} in place of {place.directory}, as {UNIT} does there",
        )


def describe_existing(found: InstalledState, place: HostPaths) -> str:
    """Return what the operator should know about a program that no push has installed, or "" if there is none."""
    if found.adopted:
        return f"uses {describe_program(found.adopted)}, version {found.version}; nothing is installed"
    if found.unused:
        advice = '; see "Hosts with two installations" in docs/cluster/upgrade.md'
        return (
            f"warning: the node uses {place.prefix}, so upgrading {describe_program(found.unused)} does not upgrade it"
            + (advice if found.unused == PACKAGE_COMMAND else "")
        )
    return ""


def describe_program(path: str) -> str:
    """Name the installation that has its `raftcluster` at `path`."""
    return "the Debian package" if path == PACKAGE_COMMAND else f"the installation at {path}"
