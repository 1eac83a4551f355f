"""One cluster on hosts of four distributions, from one artefact.

Debian 12 and 13 are made from their packages. Ubuntu 24.04 and Red Hat 9 are only imitated, by a Debian 12 with the
differences that the set-up meets there. They do not have those systems' libraries, SELinux or firewalld.
"""

from __future__ import annotations

import subprocess
from functools import partial
from pathlib import Path

import pytest

from tests.e2e.installed import check_libraries, is_deferred, unit_property
from tests.e2e.machines import debian
from tests.e2e.site import PASSWORD, PREFIX, USER, bare
from tests.support.helpers import eventually

pytestmark = pytest.mark.nightly(part="setups")

PYTHON_312 = """
micromamba create --yes --quiet --prefix "$0.d" --channel conda-forge python=3.12
cd "$0.d"
tar -cf "$0" --exclude=test --exclude=site-packages --exclude='config-3*' --exclude='*.opt-?.pyc' \
    bin/python3.12 lib/python3.12 lib/*.so.*
"""
UBUNTU_LAYOUT = f"""
printf 'ID=ubuntu\\nVERSION_ID="24.04"\\n' >/etc/os-release
tar -xf /root/python.tar -C /usr
rm /usr/bin/python3.11 /usr/share/python-wheels/*
ln -sf python3.12 /usr/bin/python3
mv /usr/lib/python3.12/ensurepip/_bundled/* /usr/share/python-wheels
echo '[externally-managed]' >/usr/lib/python3.12/EXTERNALLY-MANAGED
usermod --shell /bin/bash {USER}
echo 'echo Welcome' >/home/{USER}/.bashrc
"""
RED_HAT_LAYOUT = """
printf 'ID=rhel\\nVERSION_ID="9.4"\\n' >/etc/os-release
ln -sf bash /bin/sh
rm /usr/bin/python3 /usr/bin/apt* /usr/bin/dpkg* /usr/bin/deb-systemd-*
ln -s false /usr/bin/dnf
sed -i s,/usr/share/python-wheels,/usr/share/python3.11-wheels, /usr/lib/python3.11/_sysconfigdata*.py
mv /usr/share/python-wheels /root/python3.11-wheels
echo 'Defaults umask=0077' >/etc/sudoers.d/umask
mount -t tmpfs -o noexec,mode=1777 tmpfs /tmp
"""


def test_setup_creates_a_cluster_across_different_linux_distributions(tmp_path: Path, artefact: Path) -> None:
    subprocess.run(["sh", "-ec", PYTHON_312, tmp_path / "python.tar"], check=True)
    roots = [debian(suite) for suite in ("bookworm", "trixie", "bookworm", "bookworm")]
    with bare(tmp_path, 4, 4, systemd=4, roots=roots) as site:
        _, trixie, ubuntu, red_hat = site.machines
        trixie.output_of("usermod", "--shell", "/usr/bin/tcsh", USER)
        ubuntu.copy(tmp_path / "python.tar", "/root/python.tar")
        ubuntu.output_of("sh", "-ec", UBUNTU_LAYOUT)
        red_hat.output_of("sh", "-ec", RED_HAT_LAYOUT)
        words = ["setup", "--user", USER, "--ask-pass", "--artefact", str(artefact), "--name", "mail"]

        code, result, errors = site.command(*words, "mx4.test", given=PASSWORD)
        remedies = [row["remedy"] for row in result["checks"]["rows"] if row["remedy"]]
        assert (code, remedies) == (16, ["dnf install -y python3.11-pip-wheel"]), errors
        red_hat.output_of("mv", "/root/python3.11-wheels", "/usr/share")

        code, result, errors = site.command(*words, *site.names, given=PASSWORD)
        assert code == 0, errors
        assert len(result["members"]) == 4, errors
        for machine, version in zip(site.machines, ("3.11", "3.13", "3.12", "3.11"), strict=True):
            assert machine.output_of("ls", f"{PREFIX}/current/venv/lib") == f"python{version}\n"
            assert unit_property(machine, "Type") == "notify"
            check_libraries(machine, PREFIX)
            eventually(partial(is_deferred, machine))
