"""The optional C extension, see raftcluster/native. All else is in pyproject.toml."""

import os
import runpy
from pathlib import Path

from setuptools import Extension, setup
from setuptools.command.build_ext import build_ext

SOURCE = Path("raftcluster/native/extension.pyx")
IS_WANTED = os.environ.get("RAFTCLUSTER_BUILD") != "no"  # ./run says no when it has built these sources already.


class BuildForEveryPython(build_ext):
    """Names the extension so that every Python finds it. From 3.15 on, the default name includes the platform."""

    def get_ext_filename(self, fullname: str) -> str:
        return f"{fullname.replace('.', os.sep)}.abi3.so"


if IS_WANTED and SOURCE.exists():  # An sdist has the generated C instead.
    from Cython.Build import cythonize

    for folder in (SOURCE.parent, *Path("build").glob(f"lib*/{SOURCE.parent}")):
        for former in folder.glob("extension.*-*.so"):  # Python would prefer it to this build.
            former.unlink()
    cythonize(str(SOURCE), include_path=["."], force=True, quiet=True)

extension = Extension(
    "raftcluster.native.extension",
    [str(SOURCE.with_suffix(".c"))],
    define_macros=[
        ("SOURCES_CHECKSUM", str(runpy.run_path("raftcluster/native/sources.py")["checksum"]())),
        ("Py_LIMITED_API", "0x030B0000"),  # One build serves Python 3.11 and every later version.
    ],
    py_limited_api=True,
    extra_compile_args=["-g0", "-Werror=implicit-function-declaration"],
    optional=True,
)
options = {"build_ext": {"force": True}, "bdist_wheel": {"py_limited_api": "cp311"}}
setup(ext_modules=[extension] if IS_WANTED else [], cmdclass={"build_ext": BuildForEveryPython}, options=options)
