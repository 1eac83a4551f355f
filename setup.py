"""Finds the packages, and builds the optional C extension, see raftcluster/native. All else is in pyproject.toml."""

import os
import runpy
import shutil
import tomllib
from pathlib import Path

from setuptools import Extension, find_packages, setup
from setuptools.command.build_ext import build_ext
from setuptools.errors import CompileError

NAME = "raftcluster.native.extension"
IS_WANTED = os.environ.get("RAFTCLUSTER_BUILD") != "no"  # ./run says no when it has built these sources already.
FOLDERS = ("raftcluster", "storage", "transport", "cli")
SOURCES = runpy.run_path("raftcluster/native/sources.py")

# Bounds checks stay on, and division stays Python's, so that compiled code means what its source says.
DIRECTIVES = {
    "language_level": 3,
    "annotation_typing": False,
    "nonecheck": True,
    "auto_pickle": False,
    "binding": False,
}


def packages() -> list[str]:
    """Return the names of all packages, including those whose folders lie beside raftcluster/."""
    # The links in raftcluster/ lead to the same packages, but an sdist or a zip file has no links.
    found = find_packages(include=[*FOLDERS, *(f"{folder}.*" for folder in FOLDERS)])
    return sorted({name if name.startswith("raftcluster") else f"raftcluster.{name}" for name in found})


def translate(folder: Path) -> list[str]:
    """Translate the modules to C in `folder`, and return the C files. Raises `CompileError` without our Cython."""
    try:
        from Cython import __version__
        from Cython.Build import cythonize
    except ImportError:
        raise CompileError("Cython is not installed") from None
    if f"cython=={__version__}" not in tomllib.loads(Path("pyproject.toml").read_text())["build-system"]["requires"]:
        raise CompileError(f"Cython {__version__} is not the version that pyproject.toml pins")

    # Cython names a module after its folders, so it gets a copy of the sources that is laid out like a wheel.
    shutil.rmtree(folder, ignore_errors=True)
    texts = {name: file.read_text() for name, file in SOURCES["source_files"]().items()}
    texts["raftcluster/native/extension.py"] = f"CHECKSUMS = {SOURCES['checksums']()}\n"
    texts["raftcluster/native/extension.pxd"] = ""
    for name, text in texts.items():
        file = folder / name
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)
        for package in Path(name).parents[:-1]:
            (folder / package / "__init__.py").touch()
    files = [str(folder / name) for name in texts if name.endswith(".py")]
    modules = cythonize(files, include_path=[str(folder)], compiler_directives=DIRECTIVES, quiet=True)
    return [source for module in modules for source in module.sources]


class BuildExtension(build_ext):
    """Compiles all modules into one file, for the Python that is running."""

    def build_extension(self, ext: Extension) -> None:
        ext.sources = translate(Path(self.build_temp, "cython"))
        super().build_extension(ext)


extension = Extension(
    NAME,
    [],
    depends=sorted(str(file) for folder in FOLDERS for file in Path(folder).rglob("*.pxd")),  # For the sdist.
    extra_compile_args=["-g0", "-fno-plt", "-Wno-unused-const-variable", "-Werror=implicit-function-declaration"],
    optional=True,
)
options = {"build_ext": {"force": True}}
setup(
    packages=packages(),
    ext_modules=[extension] if IS_WANTED else [],
    cmdclass={"build_ext": BuildExtension},
    options=options,
)
