"""One cluster on hosts of four distributions, from one artefact.

Debian 12 and 13 are made from their packages. Ubuntu 24.04 and Red Hat 9 are only imitated, by a Debian 12 with the
differences that the set-up meets there. They do not have those systems' libraries, SELinux or firewalld.
"""

from functools import partial
from pathlib import Path

import pytest

from tests.e2e.installed import check_libraries, is_deferred, unit_property
from tests.e2e.machines import debian
from tests.e2e.site import PASSWORD, PREFIX, USER, bare, traces
from tests.support.helpers import eventually

pytestmark = pytest.mark.nightly(part="setups")

UBUNTU_LAYOUT = f"""
printf 'ID=ubuntu\\nVERSION_ID="24.04"\\n' >/etc/os-release
usermod --shell /bin/bash {USER}
echo 'echo Welcome' >/home/{USER}/.bashrc
"""
RED_HAT_LAYOUT = """
printf 'ID=rhel\\nVERSION_ID="9.4"\\n' >/etc/os-release
ln -sf bash /bin/sh
rm /usr/bin/perl /usr/bin/apt* /usr/bin/dpkg* /usr/bin/deb-systemd-*
ln -s false /usr/bin/dnf
echo 'Defaults umask=0077' >/etc/sudoers.d/umask
mount -t tmpfs -o noexec,mode=1777 tmpfs /tmp
mount -t tmpfs -o noexec,mode=755 tmpfs /opt
"""


def test_setup_creates_a_cluster_across_different_linux_distributions(tmp_path: Path, artefact: Path) -> None:
    roots = [debian("bookworm"), debian("trixie"), debian("bookworm"), debian("bookworm", "python")]
    with bare(tmp_path, 4, 4, systemd=4, roots=roots) as site:
        _, trixie, ubuntu, red_hat = site.machines
        trixie.output_of("usermod", "--shell", "/usr/bin/tcsh", USER)
        ubuntu.output_of("sh", "-ec", UBUNTU_LAYOUT)
        red_hat.output_of("sh", "-ec", RED_HAT_LAYOUT)
        words = ["setup", "--user", USER, "--ask-pass", "--artefact", str(artefact), "--name", "mail"]

        before = [traces(each) for each in site.machines]
        code, result, errors = site.command(*words, *site.names, given=PASSWORD)
        assert code == 17, errors
        assert [traces(each) for each in site.machines] == before
        remedy = result["hosts"][3]["error"].rpartition("run: ")[2].removesuffix(")")
        assert remedy == "mount -o remount,exec /opt"
        red_hat.output_of("sh", "-ec", remedy)

        code, result, errors = site.command(*words, *site.names, given=PASSWORD)
        assert code == 0, errors
        assert len(result["members"]) == 4, errors
        for machine in site.machines:
            assert unit_property(machine, "Type") == "notify"
            check_libraries(machine, PREFIX)
            eventually(partial(is_deferred, machine))
