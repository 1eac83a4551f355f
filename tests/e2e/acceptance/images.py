"""The root file systems of mail hosts and workstations. Each is built once in a run, when a test first needs it."""

import shutil
import zipfile
from collections.abc import Callable
from pathlib import Path

from tests.e2e.acceptance import manual
from tests.e2e.acceptance.layers import Layer, from_host
from tests.e2e.machines import debian
from tests.support.checkout import ROOT
from tests.support.made_once import MakeOnce

ADMIN = "admin"
"""The administrator's own account, on every machine."""
BUILD_SUITE = "bookworm"
"""The release on which the package and the wheel are built. The same files must work on every release."""
SOURCE = "/usr/src/raftcluster"
VENV = "/usr/local/lib/raftcluster"
INDEX = "/srv/index"
INSTALL = "apt-get install -qq --no-install-recommends -o DPkg::Options::=--force-unsafe-io"
REMOVE_OTHERS = (
    "apt-get autoremove -qq --purge -o APT::AutoRemove::RecommendsImportant=0 -o APT::AutoRemove::SuggestsImportant=0"
)
BASE = f"""
printf '#!/bin/sh\\nexit 101\\n' | install /dev/stdin /usr/sbin/policy-rc.d
apt-get update -qq
apt-mark auto $(apt-mark showmanual)
useradd --create-home --shell /bin/bash --groups sudo {ADMIN}
[ ! -d .config ] || cp -R .config ~{ADMIN}
chown -R {ADMIN}: ~{ADMIN}
"""
MAIL_HOST = """
postconf -e 'mydestination = example.test'
useradd box
rm /usr/sbin/policy-rc.d /etc/hostname /etc/ssh/ssh_host_*
rm -r /var/lib/apt/lists/*
: >/etc/machine-id
"""
COMMIT_SOURCE = f"""
cd {SOURCE}
git init --quiet
git add --all
git -c user.name={ADMIN} -c user.email={ADMIN}@example.org commit --quiet --message=Import
"""
# The libraries as they are published, so one that comes as source must still be built, and the build tools.
FILL_INDEX = f"""
libraries=$({VENV}/bin/pip freeze --exclude raftcluster)
{VENV}/bin/pip download --dest {INDEX} $libraries setuptools wheel cython==3.3.2 pip patchelf
rm -rf /root/.cache /etc/xdg/pip ~{ADMIN}/.config
printf '[global]\\nno-index = yes\\nfind-links = {INDEX}\\n' >/etc/pip.conf
"""


class Images:
    """The images of one Debian release."""

    def __init__(self, suite: str, make_once: MakeOnce) -> None:
        self._suite = suite
        self._make_once = make_once

    def host(self) -> str:
        """Return a mail host that has the packages which the manual lists, and no compiler or Python."""

        def build(layer: Layer) -> None:
            packages = f"systemd openssh-server sudo postfix {manual.debian_packages()}"
            layer.run(f"{INSTALL} {packages}", REMOVE_OTHERS, MAIL_HOST)

        return self._layer("host", self._base(), build).root

    def host_after_pip(self) -> str:
        """Return a mail host on which pip has installed the program, but not yet the service."""
        return f"{self._installed_from_folder().files}:{self._python().files}:{self.host()}"

    def workstation(self) -> str:
        """Return a workstation that has Python and an SSH client, and no compiler."""

        def build(layer: Layer) -> None:
            layer.run(f"{INSTALL} openssh-client sudo", REMOVE_OTHERS)

        return self._layer("workstation", self._python().root, build).root

    def workstation_from_folder(self) -> str:
        return self._with_index("from-folder", self._installed_from_folder())

    def workstation_from_git(self) -> str:
        def install(layer: Layer) -> None:
            _copy_source(layer)
            layer.run(f"{INSTALL} git", COMMIT_SOURCE)
            url = manual.PIP.command("git+file:").strip("'").partition(" @ ")[2]
            _install_from(layer, url.replace("/PATH", SOURCE))
            layer.run(f"rm -r {SOURCE}")

        return self._with_index("from-git", self._layer("pip-git", self.workstation(), install))

    def workstation_from_wheel(self) -> str:
        def install(layer: Layer) -> None:
            wheel = Images(BUILD_SUITE, self._make_once)._wheel()
            shutil.copy(wheel, layer.files)
            _install_from(layer, f"file:///{wheel.name}")
            layer.run(f"rm /{wheel.name}")

        return self._with_index("from-wheel", self._layer("pip-wheel", self.workstation(), install))

    def package(self) -> Path:
        """Return the file of the Debian package."""
        return _built_file("*.deb", Images(BUILD_SUITE, self._make_once)._builder())

    def _wheel(self) -> Path:
        return _built_file("*.whl", self._layer("wheel", self._builder().root, _build_wheel))

    def _installed_from_folder(self) -> Layer:
        """Return what the manual's pip commands add. They change no file of Debian, so this also fits on a host."""
        compiler = self._layer("compiler", self.workstation(), _install_compiler)
        return self._layer("pip-folder", compiler.root, _install_from_folder)

    def _builder(self) -> Layer:
        """Return a workstation on which the administrator has built the package. `./run` installs what that needs."""

        def build(layer: Layer) -> None:
            _copy_source(layer)
            layer.run(f"chown -R {ADMIN}: {SOURCE}", f"echo '{ADMIN} ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/{ADMIN}")
            layer.run(f"cd {SOURCE}", manual.PACKAGE.command("./run deb"), user=ADMIN)

        return self._layer("package", self.workstation(), build)

    def _python(self) -> Layer:
        return self._layer("python", self._base(), lambda layer: from_host("copy_python", layer.files))

    def _base(self) -> str:
        """Return a Debian in which no service starts, and `REMOVE_OTHERS` removes all that is not asked for again."""

        def build(layer: Layer) -> None:
            from_host("copy_package_settings", layer.files)
            # The root has its own list of sources, with the same mirror and the right release.
            shutil.rmtree(layer.files / "etc/apt/sources.list.d", ignore_errors=True)
            (layer.files / "etc/apt/sources.list").unlink(missing_ok=True)
            layer.run(BASE)

        return self._layer("base", debian(self._suite), build).root

    def _with_index(self, name: str, installed: Layer) -> str:
        """Return a workstation with empty caches. A folder is its package index, because it will reach only SSH."""

        def build(layer: Layer) -> None:
            layer.run(FILL_INDEX)
            _publish_namesake(layer.files / INDEX[1:], installed)

        return self._layer(name, installed.root, build).root

    def _layer(self, name: str, below: str, build: Callable[[Layer], None]) -> Layer:
        return Layer(self._make_once(f"{self._suite}-{name}", lambda folder: build(Layer(folder, below))), below)


def _copy_source(layer: Layer) -> None:
    from_host("copy_project", ROOT, layer.files / SOURCE[1:])


def _build_wheel(layer: Layer) -> None:
    layer.run(f"cd {SOURCE}", "./run wheel", user=ADMIN)


def _built_file(pattern: str, layer: Layer) -> Path:
    (file,) = (layer.files / SOURCE[1:] / "dist").glob(pattern)
    return file


def _install_compiler(layer: Layer) -> None:
    layer.run(manual.PIP.command("apt install").replace("apt install", INSTALL))


def _install_from_folder(layer: Layer) -> None:
    _copy_source(layer)
    layer.run(*manual.PIP.block("-m venv"))


def _install_from(layer: Layer, url: str) -> None:
    """Run the manual's commands with a URL in place of the folder."""
    create, install, link = manual.PIP.block("-m venv")
    pip, _, extras = install.removesuffix("'").partition(SOURCE)
    layer.run(create, f"{pip}raftcluster{extras} @ {url}'", link)


def _publish_namesake(index: Path, layer: Layer) -> None:
    """Put another project with our name and version into the index. Its command only says what it is, and fails."""
    (installed,) = layer.files.glob(f"{VENV[1:]}/lib/*/site-packages/raftcluster-*.dist-info")
    version = installed.stem.removeprefix("raftcluster-")
    metadata = {
        "METADATA": f"Metadata-Version: 2.1\nName: raftcluster\nVersion: {version}\n",
        "WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
        "entry_points.txt": "[console_scripts]\nraftcluster = raftcluster:main\n",
        "RECORD": "",
    }
    with zipfile.ZipFile(index / f"{installed.stem}-py3-none-any.whl", "w") as wheel:
        wheel.writestr("raftcluster/__init__.py", "raise SystemExit('this is the namesake from the package index')")
        for name, text in metadata.items():
            wheel.writestr(f"{installed.name}/{name}", text)
