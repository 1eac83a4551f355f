"""Commands that install a missing library, for the remedies of errors.

They name the libraries, and never an extra of raftcluster: an installer might look raftcluster up in a package index,
where the name may belong to another project.
"""

import shlex
import shutil
import sys
from typing import Final

PROMETHEUS_CLIENT: Final = "prometheus-client>=0.27.0"
EXTRA_REQUIREMENTS: Final = {
    "quarantine": ("aiosmtpd>=1.4.6,<1.5",),
    "web": (PROMETHEUS_CLIENT, "tornado>=6.6.3"),
}
"""The requirements of these extras in pyproject.toml. A vendored copy has no metadata to read them from."""


def is_installed(project: str) -> bool:
    """Return whether the running interpreter has the package `project`."""
    from importlib.metadata import distributions  # Slow, and a node does not need it.

    return any(distributions(name=project))


def install_command(*requirements: str) -> str:
    """Return the shell command that installs `requirements` for the running interpreter."""
    if is_installed("pip"):
        return shlex.join([sys.executable, "-m", "pip", "install", *requirements])
    if shutil.which("uv") is not None:  # Its environments have no pip.
        return shlex.join(["uv", "pip", "install", "--python", sys.executable, *requirements])
    python = shlex.quote(sys.executable)
    return f"{python} -m ensurepip && {python} -m pip install {shlex.join(requirements)}"


def extra_remedy(extra: str) -> str:
    """Return the remedy for a missing library of `extra`."""
    return f"install the libraries of the extra `{extra}`: {install_command(*EXTRA_REQUIREMENTS[extra])}"
