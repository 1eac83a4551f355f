"""PyInstaller hook: lists what a frozen application needs that import statements do not reveal."""

from PyInstaller.utils.hooks import collect_data_files, collect_submodules, copy_metadata

_ONLY_IF_IMPORTED = ("raftcluster.__main__", "raftcluster.cli", "raftcluster.pytest_plugin", "raftcluster.testing")


def _is_needed(module: str) -> bool:
    return not module.startswith(_ONLY_IF_IMPORTED)


# The library loads its own modules, and those of the engine, by name when they are first used.
hiddenimports = collect_submodules("raftcluster", _is_needed) + collect_submodules("pysyncobj")

datas = [
    *collect_data_files("raftcluster", excludes=["**/*.pxd"]),
    *collect_data_files("publicsuffixlist"),
    # The metadata contains the discovery providers and the versions of the dependencies.
    *copy_metadata("raftcluster", recursive=True),
]
