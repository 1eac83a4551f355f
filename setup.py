"""Builds the optional C extension, see raftcluster/native. All else is in pyproject.toml."""

import os
import runpy
import shutil
import sysconfig
import tomllib
from pathlib import Path

from setuptools import Extension, setup
from setuptools.command.build_ext import build_ext
from setuptools.errors import CompileError

NAME = "raftcluster.native.extension"
SOURCE_FOLDER = Path("raftcluster/native")
FOR_THIS_PYTHON = SOURCE_FOLDER / f"extension{sysconfig.get_config_var('EXT_SUFFIX')}"
IS_WANTED = os.environ.get("RAFTCLUSTER_BUILD") != "no"  # ./run says no when it has built these sources already.
SOURCES = runpy.run_path("raftcluster/native/sources.py")

# Bounds checks stay on, and division stays Python's, so that compiled code means what its source says.
DIRECTIVES = {
    "language_level": 3,
    "annotation_typing": False,
    "nonecheck": True,
    "auto_pickle": False,
    "binding": False,
}

# Some headers of Python 3.12 and 3.13 take these objects for immortal, even for the limited API of 3.11. There, each
# return would lose a reference, until the interpreter aborts.
MORTAL_CONSTANTS = "".join(
    f"#undef Py_RETURN_{name.upper()}\n#define Py_RETURN_{name.upper()} return Py_NewRef(Py_{name})\n"
    for name in ("None", "True", "False", "NotImplemented")
)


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
        file.write_text(f"{text}\ncdef extern from *:\n    {MORTAL_CONSTANTS!r}\n" if file.suffix == ".pxd" else text)
        for package in Path(name).parents[:-1]:
            (folder / package / "__init__.py").touch()
    files = [str(folder / name) for name in texts if name.endswith(".py")]
    modules = cythonize(files, include_path=[str(folder)], compiler_directives=DIRECTIVES, quiet=True)
    return [source for module in modules for source in module.sources]


class BuildExtension(build_ext):
    """Compiles all modules into one file, once for every Python from 3.11 on, and once for the one that is running.

    The first build uses the stable ABI, so that wheels and artefacts serve hosts with any Python. The second may inline
    Python's C API, which makes long lists of checks a seventh faster. Python prefers it by its name.
    """

    def get_ext_filename(self, fullname: str) -> str:
        return f"{fullname.replace('.', os.sep)}.abi3.so"  # From 3.15 on, the default name includes the platform.

    def build_extension(self, ext: Extension) -> None:
        for folder in (SOURCE_FOLDER, self.build_lib / SOURCE_FOLDER):
            for former in folder.glob("extension.*-*.so"):  # Python would prefer it to this build.
                former.unlink()
        ext.sources = translate(Path(self.build_temp, "cython"))
        super().build_extension(ext)
        objects = self.compiler.compile(
            ext.sources, f"{self.build_temp}/this-python", extra_postargs=ext.extra_compile_args
        )
        self.compiler.link_shared_object(objects, str(self.build_lib / FOR_THIS_PYTHON))

    def copy_extensions_to_source(self) -> None:
        super().copy_extensions_to_source()
        if (built := self.build_lib / FOR_THIS_PYTHON).exists():
            shutil.copy(built, FOR_THIS_PYTHON)


extension = Extension(
    NAME,
    [],
    define_macros=[("Py_LIMITED_API", "0x030B0000")],
    py_limited_api=True,
    extra_compile_args=["-g0", "-fno-plt", "-Wno-unused-const-variable", "-Werror=implicit-function-declaration"],
    optional=True,
)
options = {"build_ext": {"force": True}, "bdist_wheel": {"py_limited_api": "cp311"}}
setup(ext_modules=[extension] if IS_WANTED else [], cmdclass={"build_ext": BuildExtension}, options=options)
