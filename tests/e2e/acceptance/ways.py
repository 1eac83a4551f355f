"""The ways to install raftcluster and to make hosts members, each with the commands that the manual has for it."""

import re
from abc import ABC, abstractmethod

from tests.e2e.acceptance import manual
from tests.e2e.acceptance.images import VENV, Images
from tests.e2e.acceptance.premises import Premises, full_name
from tests.e2e.acceptance.terminal import Terminal
from tests.e2e.site import PASSWORD, PREFIX

CLUSTER = "mail"
PACKAGE_HOME = "/usr/lib/raftcluster"


class Way(ABC):
    """What differs between the ways. The rest of a cluster's life is the same for all."""

    home: str
    """The folder that the nodes must run from."""
    has_extension = True
    """Whether the nodes must run with the C extension."""

    def __init__(self, images: Images) -> None:
        self._images = images

    @property
    def keeps_program(self) -> bool:
        """Whether the program outlasts the node. `destroy` removes only what `setup` or `push` has installed."""
        return self.home != PREFIX

    def host_root(self) -> str:
        return self._images.host()

    def workstation_root(self) -> str:
        return self._images.workstation()

    @abstractmethod
    def prepare(self, site: Premises) -> None:
        """Do what must be done on all four hosts before they can become members."""

    @abstractmethod
    def form(self, site: Premises) -> None:
        """Make a cluster of mx1, mx2 and mx3."""

    @abstractmethod
    def add(self, site: Premises, host: Terminal) -> None:
        """Make the one host a member that is none."""


class ByHand(Way):
    """`init` on the first host, and `invite` and `join` for each other one."""

    def form(self, site: Premises) -> None:
        for line in manual.BY_HAND.block("raftcluster init"):
            site.mail_hosts[0].type(line)
        for host in site.mail_hosts[1:3]:
            self.add(site, host)

    def add(self, site: Premises, host: Terminal) -> None:
        lines = map(manual.ADD.command, ["raftcluster invite", "raftcluster join", "systemctl", "raftcluster status"])
        invite, join, start, status = (line.replace("mx2", host.machine.name) for line in lines)
        mx1 = site.mail_hosts[0]
        (token,) = re.findall(r"^\S{40,}$", mx1.type(invite), re.MULTILINE)
        host.type(join, {"token": token})
        host.type(start)
        mx1.type(status)


class Package(ByHand):
    home = PACKAGE_HOME

    def prepare(self, site: Premises) -> None:
        _install_package(self._images, site)


class Pip(ByHand):
    home = VENV

    def host_root(self) -> str:
        return self._images.host_after_pip()

    def prepare(self, site: Premises) -> None:
        for host in site.mail_hosts:
            for line in manual.PIP.block("useradd"):
                host.type(line)


class Setup(Way):
    """The README's `setup`, as root with a key. The workstation has the program from a folder."""

    home = PREFIX

    def workstation_root(self) -> str:
        return self._images.workstation_from_folder()

    def prepare(self, site: Premises) -> None:
        site.allow_root_logins(site.workstation)
        site.allow_root_logins(site.mail_hosts[0])

    def form(self, site: Premises) -> None:
        site.workstation.type(manual.README_POSTFIX.command("raftcluster setup"))

    def add(self, site: Premises, host: Terminal) -> None:
        """Use both commands that the manual offers: `push` for mx4, and otherwise `setup` with the longer list."""
        mx1, _, _, mx4 = site.mail_hosts
        if host is mx4:
            mx1.type(manual.ADD_OVER_SSH.command("raftcluster push"))
        else:
            site.workstation.type(f"{manual.README_POSTFIX.command('raftcluster setup')} {full_name(mx4)}")


class SetupOnPackage(Setup):
    """The same commands for hosts that have the Debian package. The workstation has the program from a wheel.

    These hosts have the program before they are members, so the first `setup` is typed on one of them.
    """

    home = PACKAGE_HOME

    def workstation_root(self) -> str:
        return self._images.workstation_from_wheel()

    def prepare(self, site: Premises) -> None:
        # These hosts will install no artefact, so compare it with the workstation's program instead.
        site.workstation.type(manual.ARTEFACT.command("raftcluster artefact"))
        site.workstation.type("python3 -m zipfile --extract FOLDER/wheels/raftcluster-*.whl packed")
        site.workstation.type(f"diff -rq -x __pycache__ packed/raftcluster {VENV}/lib/*/site-packages/raftcluster")
        super().prepare(site)
        site.allow_root_logins(site.mail_hosts[1])
        _install_package(self._images, site)

    def form(self, site: Premises) -> None:
        """Type the command on mx2, which has to be invited, unlike the first host of the list."""
        site.mail_hosts[1].type(manual.README_POSTFIX.command("raftcluster setup"))


class Wizard(Way):
    """`setup` without hosts or a name, with a password and sudo. The workstation has the program from a git URL.

    This operator has skipped the installation of the compiler.
    """

    home = PREFIX
    has_extension = False

    def workstation_root(self) -> str:
        return self._images.workstation_from_git()

    def prepare(self, site: Premises) -> None:
        """Nothing is prepared: the workstation has no key, and knows no host's key."""

    def form(self, site: Premises) -> None:
        self._run(site, site.mail_hosts[:3], {"trust these keys": "y", "^Name": CLUSTER})

    def add(self, site: Premises, host: Terminal) -> None:
        is_unknown = host is site.mail_hosts[3]
        self._run(site, site.mail_hosts, {"trust these keys": "y"} if is_unknown else {})

    def _run(self, site: Premises, hosts: list[Terminal], answers: dict[str, str]) -> None:
        line = f"{manual.OVER_SSH.command('raftcluster setup')} {manual.LOGIN.command('--ask-pass')}"
        names = " ".join(full_name(host) for host in hosts)
        shown = site.workstation.type(line, {"^Hosts": names, "^password": PASSWORD, **answers})
        assert re.search(r"(?s)no C extension.*workstation.*  copy$", shown, re.MULTILINE), "no warning before the copy"
        assert PASSWORD not in shown, "the password was shown"
        assert f"cluster {CLUSTER}" in shown.splitlines()[-1], "the last line does not name the cluster"


def _install_package(images: Images, site: Premises) -> None:
    package = images.package()
    for host in site.mail_hosts:
        host.machine.copy(package, f"/root/{package.name}")
        host.type(manual.PACKAGE.command("apt install").replace("VERSION-TIME", "*"))
