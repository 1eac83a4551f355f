"""Names what a frozen program needs, and PyInstaller cannot see in import statements. Only PyInstaller runs this."""

from __future__ import annotations

from PyInstaller.utils.hooks import collect_data_files, collect_submodules, copy_metadata

_ONLY_IF_IMPORTED = ("raftcluster.cli", "raftcluster.pytest_plugin", "raftcluster.testing")


def _is_needed(module: str) -> bool:
    return not module.startswith(_ONLY_IF_IMPORTED)


# The library loads its own modules, and those of the engine, by name when they are first used.
hiddenimports = collect_submodules("raftcluster", _is_needed) + collect_submodules("pysyncobj")

datas = [
    # Beside some of its sources, the C extension would look for the others.
    *collect_data_files("raftcluster", excludes=["**/*.pyx", "**/*.pxi", "**/*.h"]),
    *collect_data_files("publicsuffixlist"),
    # The metadata has the providers of discovery, and the versions of the dependencies.
    *copy_metadata("raftcluster", recursive=True),
]
