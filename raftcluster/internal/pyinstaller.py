"""Shows PyInstaller the library's hook, through an entry point of the package."""

from __future__ import annotations

import os


def hook_folders() -> list[str]:
    """Return the folders in which PyInstaller is to look for hooks."""
    # The folder is no package, so a program that imports all of our modules does not need PyInstaller.
    return [os.path.join(os.path.dirname(__file__), "pyinstaller_hooks")]
