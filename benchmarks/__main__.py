"""`python -m benchmarks` measures greylist writes, and needs only the installed library.

A command line with anything but the options of `writes` belongs to `suite`, which needs much more.
"""

from __future__ import annotations

import sys
from importlib.util import find_spec
from pathlib import Path

from benchmarks import prerequisites
from benchmarks.support.paths import ROOT


def _prefer_installed_library() -> None:
    """Search the checkout last. After `pip install .`, only the installed raftcluster has the C extension."""
    sys.path.sort(key=lambda folder: Path(folder).resolve() == ROOT)


def main() -> int:
    _prefer_installed_library()
    if not find_spec("pysyncobj"):
        sys.exit(f"raftcluster is not installed. In a virtual environment, run: pip install -e {ROOT}")
    from benchmarks import writes

    options, others = writes.build_parser().parse_known_args()
    if not others:
        return writes.run(options.directory, options.seconds)
    prerequisites.require(prerequisites.SUITE)
    from benchmarks import suite

    return suite.main()


if __name__ == "__main__":
    sys.exit(main())
