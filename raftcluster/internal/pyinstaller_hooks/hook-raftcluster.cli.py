"""PyInstaller hook for an application that imports the command line, which loads its commands by name."""

from PyInstaller.utils.hooks import collect_submodules

hiddenimports = collect_submodules("raftcluster.cli", lambda module: module != "raftcluster.cli.__main__")
