"""The Debian package, without a network, under systemd."""

import re
import subprocess
from datetime import UTC, datetime
from pathlib import Path

import pytest

from docs.generators import cli_page
from raftcluster.cli.main import main
from raftcluster.hosts.installation.paths import PACKAGE_UNIT
from raftcluster.internal.version import VERSION
from tests.e2e.hosts import Hosts
from tests.e2e.installed import (
    check_libraries,
    is_deferred,
    mounted_runtime_directory,
    remove_runtime_directory_setting,
    unit_property,
)
from tests.e2e.machines import Machine, debian
from tests.support import checkout
from tests.support.helpers import eventually
from tests.support.markdown_links import dead_links

pytestmark = pytest.mark.nightly(part="setups")

HOME = "/usr/lib/raftcluster"
MANUAL = "usr/share/doc/raftcluster"
FILES = r"""
find /etc /usr /opt /var/lib -xdev \( -path /var/lib/dpkg -o -name __pycache__ -o -path '/etc/*-' \) -prune \
    -o -printf '%y %m %u:%g %p %l\n'
cat /etc/passwd /etc/group
nft list tables
"""


@pytest.fixture
def unpacked(package: Path, tmp_path: Path) -> Path:
    subprocess.run(["dpkg-deb", "--extract", package, tmp_path], check=True)
    return tmp_path


def test_package_description_mentions_mail_and_python(package: Path) -> None:
    summary = subprocess.check_output(["dpkg-deb", "--field", package, "Description"], text=True).splitlines()[0]
    assert "mail" in summary
    assert "Python" in summary


def test_package_version_has_the_time_of_the_build(package: Path) -> None:
    version = subprocess.check_output(["dpkg-deb", "--field", package, "Version"], text=True).strip()
    built = datetime.strptime(version, f"{VERSION}-%Y%m%d%H%M%S").replace(tzinfo=UTC)
    assert 0 <= package.stat().st_mtime - built.timestamp() < 3600


def test_package_has_a_man_page_for_each_command(unpacked: Path) -> None:
    man = ["man", "--manpath", str(unpacked / "usr/share/man")]
    names = [path.replace(" ", "-") for _, path in cli_page.commands(main, "raftcluster")]
    found = subprocess.check_output([*man, "--where", *names], text=True).splitlines()
    assert [Path(each).name for each in found] == [f"{name}.1.gz" for name in names]
    text = subprocess.check_output([*man, "raftcluster-greylist-explain"], text=True)
    assert "raftcluster greylist explain [OPTIONS] CLIENT SENDER RECIPIENT" in text


def test_package_contains_the_manual_pages_referenced_in_messages(unpacked: Path) -> None:
    sources = "".join(checkout.sources(*checkout.LIBRARY).values())
    named = set(re.findall(r"docs/[\w/-]+\.md", sources))
    assert "docs/mail/mail-log.md" in named
    assert [path for path in named if not (unpacked / MANUAL / path).is_file()] == []


def test_packaged_manual_has_no_broken_links(unpacked: Path) -> None:
    manual = unpacked / MANUAL
    files = [file.relative_to(manual) for file in manual.rglob("*")]
    pages = {file: (manual / file).read_text() for file in files if file.suffix == ".md"}
    assert "(../reference/cli.md#serve)" in pages[Path("docs/cluster/install.md")]
    assert dead_links(pages, files) == []


def test_lintian_reports_no_errors(package: Path) -> None:
    subprocess.run(["lintian", "--allow-root", "--fail-on=error", package], check=True)


@pytest.mark.parametrize("suite", ["bookworm", "trixie"])
def test_package_can_be_installed_upgraded_and_purged(suite: str, package: Path, tmp_path: Path) -> None:
    with Hosts(1) as hosts, Machine(hosts, 1, tmp_path, systemd=True, root=debian(suite)) as machine:

        def run(script: str) -> str:
            return machine.output_of("sh", "-ec", script, timeout=600)

        def install() -> tuple[str, str]:
            run("dpkg -i /root/package.deb")
            return unit_property(machine, "UnitFileState"), unit_property(machine, "ActiveState")

        run("! command -v python3")
        machine.copy(package, "/root/package.deb")
        before = set(run(FILES).splitlines())
        assert install() == ("enabled", "inactive"), "without a node nothing starts"
        assert run("dpkg --verify raftcluster; stat -c '%a %U' /var/lib/raftcluster") == "700 raftcluster\n"
        run(f"test -f /{MANUAL}/docs/index.md; test -f /usr/share/man/man1/raftcluster-serve.1.gz")
        check_libraries(machine, HOME)
        run(f"raftcluster init --name mail --node mx1 --listen {machine.address}:9777; systemctl start raftcluster")
        eventually(lambda: is_deferred(machine))
        assert not is_deferred(machine, "postmaster")
        eventually(lambda: "raftcluster_" in run("nft list tables"))

        # An upgrade restarts the node, unless policy-rc.d forbids it.
        first = unit_property(machine, "MainPID")
        machine.write("/usr/sbin/policy-rc.d", "#!/bin/sh\nexit 101\n", "755")
        assert install() == ("enabled", "active")
        assert unit_property(machine, "MainPID") == first
        run("rm /usr/sbin/policy-rc.d")
        remove_runtime_directory_setting(machine, PACKAGE_UNIT)
        with mounted_runtime_directory(machine):
            assert install() == ("enabled", "active")
        assert unit_property(machine, "MainPID") != first

        # An earlier release stays as long as a program runs on its Python.
        run(f"cp -a {HOME}/current/ {HOME}/releases/old; ln -s {HOME}/releases/old/python/bin/python3 /root/python")
        run("systemd-run --unit=program --service-type=exec /root/python -c 'import signal; signal.pause()'")
        install()
        run(f"test -d {HOME}/releases/old/python/lib; systemctl stop program")
        install()
        run(f"test ! -e {HOME}/releases/old")

        # The administrator's choice stays, also after the first package, of which deb-systemd-helper has no record.
        run("systemctl disable --now raftcluster")
        assert install() == ("disabled", "inactive")
        run("find /var/lib/systemd/deb-systemd-helper-enabled -name 'raftcluster*' -delete")
        assert install() == ("disabled", "inactive")
        run("systemctl enable raftcluster; systemctl mask raftcluster")
        assert install() == ("masked", "inactive")
        run("systemctl unmask raftcluster; systemctl start raftcluster")
        assert unit_property(machine, "ActiveState") == "active"

        run(f"dpkg --remove raftcluster; test -f /var/lib/raftcluster/node.json; test ! -e {HOME}")
        assert unit_property(machine, "ActiveState") == "inactive"
        run("systemd-run --unit=left --service-type=exec --uid=raftcluster sleep infinity")
        assert "run: userdel raftcluster" in run("dpkg --purge raftcluster 2>&1")
        run("systemctl stop left; dpkg --unpack /root/package.deb; dpkg --purge raftcluster")
        assert set(run(FILES).splitlines()) ^ before == set()
        run("test ! -e /run/raftcluster")
