"""Entry point through which PyInstaller finds the library's hook."""

import os


def hook_folders() -> list[str]:
    """Return the folders in which PyInstaller should look for hooks."""
    # The folder is not a package, so an application that imports all of our modules does not need PyInstaller.
    return [os.path.join(os.path.dirname(__file__), "pyinstaller_hooks")]
