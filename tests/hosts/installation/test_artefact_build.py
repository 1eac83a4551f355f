"""Building the artefact. tests/conventions/test_wheel.py compares its raftcluster wheel with a normally built one."""

import platform
import shutil
import subprocess
import sys
import sysconfig
import zipfile
from importlib import metadata
from importlib.machinery import ModuleSpec
from pathlib import Path

import pytest
from packaging.requirements import Requirement

from raftcluster import artefact, native
from raftcluster.errors import Refusal
from raftcluster.hosts.installation import artefact_build, own_python, own_wheel
from raftcluster.hosts.installation.artefact import has_python, seal
from raftcluster.internal.version import VERSION
from tests.hosts.installation.samples import PYTHON, publish, publish_setuptools, publish_source

pytestmark = pytest.mark.slow


def add_installed_version(site, name, version):
    (site / f"{name}-0.dist-info").mkdir()
    (site / f"{name}-0.dist-info/METADATA").write_text(f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n")


@pytest.fixture
def index(tmp_path, monkeypatch):
    """The only source of pip: a folder with the dependencies, and another project that is also named raftcluster."""
    folder = tmp_path / "index"
    folder.mkdir()
    for each in map(Requirement, [*own_wheel.requirements(), "pip", "patchelf"]):
        if each.marker is None or any(each.marker.evaluate({"extra": extra}) for extra in artefact_build.EXTRAS):
            installed = next(metadata.distributions(name=each.name), None)  # The extra `test` does not include `cli`.
            publish(folder, each.name.replace("-", "_"), installed.version if installed else "1000")
    publish(folder, "raftcluster", VERSION)
    monkeypatch.setenv("PIP_NO_INDEX", "1")
    monkeypatch.setenv("PIP_FIND_LINKS", str(folder))
    # That takes seconds and the real patchelf. tests/e2e/test_carried_python.py has the real archive.
    monkeypatch.setattr(own_python, "pack", lambda wheels, patchelf, scratch: (wheels / PYTHON).touch())
    return folder


@pytest.fixture
def site(tmp_path, monkeypatch):
    """A folder whose packages hide those of the tests' environment."""
    (tmp_path / "site").mkdir()
    monkeypatch.syspath_prepend(tmp_path / "site")
    return tmp_path / "site"


def test_build_uses_the_installed_package_instead_of_downloading_it(index, site, tmp_path):
    installed = own_wheel._distribution()
    info = installed.locate_file(f"raftcluster-{installed.version}.dist-info")
    shutil.copytree(info, site / info.name, ignore=shutil.ignore_patterns("direct_url.json"))
    built = artefact_build.build(tmp_path / "built")
    assert has_python(built)
    (ours,) = [each for each in built.wheels if each.project == "raftcluster"]
    with zipfile.ZipFile(built.file(ours)) as wheel:
        assert "raftcluster/cli/main.py" in wheel.namelist()


def test_build_works_with_a_setuptools_that_cannot_build_the_engine(index, tmp_path):
    next(index.glob("pysyncobj-*")).unlink()
    publish_source(index, "pysyncobj", metadata.version("pysyncobj"))
    publish_setuptools(index, "1000", is_working=False)
    built = artefact_build.build(tmp_path / "built")

    (engine,) = [built.file(each) for each in built.wheels if each.project == "pysyncobj"]
    host = tmp_path / "host"
    subprocess.run([sys.executable, "-m", "pip", "install", "--no-compile", f"--target={host}", engine], check=True)
    installed = metadata.distribution("pysyncobj")
    assert modules_in(host / "pysyncobj") == modules_in(installed.locate_file("pysyncobj"))
    assert "Permission is hereby granted" in next(host.glob("pysyncobj-*/licenses/LICENSE*")).read_text()


def modules_in(folder: Path):
    return {each.name: each.read_bytes() for each in folder.glob("*.py")}


@pytest.mark.parametrize(("info", "file"), [("egg-info", "PKG-INFO"), ("dist-info", "METADATA")])
def test_engine_is_packed_without_a_list_of_its_files(site, tmp_path, info, file):
    """Old versions of pip install an egg-info, and Linux distributions delete the RECORD."""
    (site / f"pysyncobj-0.3.16.{info}").mkdir()
    (site / f"pysyncobj-0.3.16.{info}" / file).write_text("Metadata-Version: 2.1\nName: pysyncobj\nVersion: 0.3.16\n")
    with zipfile.ZipFile(own_wheel.pack_engine(tmp_path)) as wheel:
        assert "pysyncobj/syncobj.py" in wheel.namelist()
        assert metadata.PathDistribution(zipfile.Path(wheel, "pysyncobj-0.3.16.dist-info/")).version == "0.3.16"


@pytest.mark.parametrize("origin", ["engine.zip/pysyncobj/__init__.py", "pysyncobj/__init__.pyc"])
def test_engine_without_source_files_is_not_packed_as_an_empty_wheel(tmp_path, monkeypatch, origin):
    (tmp_path / "engine.zip").touch()
    (tmp_path / "pysyncobj").mkdir()
    (tmp_path / "pysyncobj/__init__.pyc").touch()
    monkeypatch.setattr(own_wheel, "find_spec", lambda name: ModuleSpec(name, None, origin=str(tmp_path / origin)))
    with pytest.raises(Refusal, match="pysyncobj is installed without its source files"):
        own_wheel.pack_engine(tmp_path)


@pytest.mark.nightly
def test_build_pins_dependencies_to_installed_versions_where_possible(index, site, tmp_path):
    add_installed_version(site, "click", "100")
    publish(index, "click", "100")
    publish(index, "click", "101")
    newest_tornado = metadata.version("tornado")
    add_installed_version(site, "tornado", "6.2")
    add_installed_version(site, "distro_info", "0.23 ubuntu1")
    versions = {each.project: each.version for each in artefact_build.build(tmp_path / "built").wheels}
    assert (versions["click"], versions["tornado"]) == ("100", newest_tornado)


@pytest.mark.nightly
def test_build_uses_pip_from_the_base_interpreter_if_the_venv_has_no_pip(index, tmp_path, monkeypatch):
    monkeypatch.setattr(artefact_build, "is_installed", lambda project: False)
    assert artefact_build.build(tmp_path / "built").version == VERSION
    monkeypatch.setitem(sysconfig.get_config_vars(), "WHEEL_PKG_DIR", str(tmp_path / "none"))
    with pytest.raises(Refusal, match=r"pip is needed.*apt install python3-venv"):
        artefact_build.build(tmp_path / "other")


@pytest.mark.nightly
def test_failed_build_leaves_the_output_directory_empty(index, tmp_path):
    next(index.glob("lmdb-*")).unlink()
    with pytest.raises(Refusal, match=r"lmdb.*--artefact FOLDER"):
        artefact_build.build(tmp_path / "built")
    assert list((tmp_path / "built").iterdir()) == []


def test_build_reuses_the_installed_artefact(tmp_path, monkeypatch):
    (tmp_path / "release/wheels").mkdir(parents=True)
    publish(tmp_path / "release/wheels", "raftcluster", VERSION)
    release = seal(tmp_path / "release")
    monkeypatch.setattr(sys, "prefix", str(release.folder / "venv"))
    assert artefact_build.build(tmp_path / "copy").hash == release.hash


def test_wheel_built_from_a_checkout_ignores_stale_installed_metadata(site, tmp_path):
    add_installed_version(site, "raftcluster", "0.1.0")
    with zipfile.ZipFile(own_wheel.pack(tmp_path)) as wheel:
        packed = metadata.PathDistribution(zipfile.Path(wheel, f"raftcluster-{VERSION}.dist-info/"))
        assert packed.version == VERSION
        assert "spftrace" in [Requirement(each).name for each in packed.requires]


def test_wheel_has_the_c_extension_of_the_running_python(tmp_path):
    with zipfile.ZipFile(own_wheel.pack(tmp_path)) as wheel:
        packed = {Path(name).name: wheel.read(name) for name in wheel.namelist() if name.endswith(".so")}
    builds = [Path(native.EXTENSION.__file__)] if native.EXTENSION else []
    assert packed == {each.name: own_python.without_prefix(each.read_bytes()) for each in builds}
    assert not any(f"{sys.base_prefix}/lib".encode() in each for each in packed.values() if sys.base_prefix != "/usr")


def test_stale_c_extension_is_excluded_from_the_wheel(tmp_path, monkeypatch):
    def has_extension():
        with zipfile.ZipFile(own_wheel.pack(tmp_path)) as wheel:
            return any(name.endswith(".so") for name in wheel.namelist())

    assert has_extension() == (native.EXTENSION is not None)
    monkeypatch.setattr(native, "checksums", lambda: {"changed.py": -1})
    assert not has_extension()


def test_artefact_without_the_c_extension_is_reported(tmp_path, caplog):
    (tmp_path / "wheels").mkdir()
    publish(tmp_path / "wheels", "raftcluster", VERSION)
    artefact(seal(tmp_path).folder)
    assert "the artefact has no C extension" in caplog.text


@pytest.mark.parametrize("published", [["2_28", "2_34"], ["2_34"]])
def test_build_takes_the_wheel_for_the_oldest_glibc_that_hosts_may_have(index, tmp_path, published):
    next(index.glob("lmdb-*")).unlink()
    for glibc in published:
        publish(index, "lmdb", metadata.version("lmdb"), tag=f"py3-none-manylinux_{glibc}_{platform.machine()}")
    (taken,) = [each for each in artefact_build.build(tmp_path / "built").wheels if each.project == "lmdb"]
    assert f"manylinux_{published[0]}_" in taken.name


def test_build_is_refused_in_a_frozen_executable(tmp_path, monkeypatch):
    monkeypatch.setattr(sys, "frozen", True, raising=False)
    with pytest.raises(Refusal, match=r"bundle.*--artefact FOLDER"):
        artefact_build.build(tmp_path / "built")
