"""Measures greylist writes on three local nodes, in about a minute, and needs only the installed library.

It compares single checks, concurrent checks and lists of varied mail, both from a worker process and on a node.
"""

import argparse
import math
import sys
from importlib.util import find_spec
from pathlib import Path
from typing import Final

from benchmarks import prerequisites
from benchmarks.support.paths import ROOT

SECONDS: Final = 6.0


def _seconds(text: str) -> float:
    try:
        if 0 < float(text) < math.inf:
            return float(text)
    except ValueError:
        pass
    raise argparse.ArgumentTypeError("must be a positive number")


def build_parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks",
        description=__doc__,
        epilog="Other arguments select the comparisons with other systems. `./run bench --help` lists them.",
        allow_abbrev=False,
    )
    add = parser.add_argument
    add("--directory", type=Path, default=".", help="for temporary data: it chooses the disk (default: %(default)s)")
    add("--seconds", type=_seconds, default=SECONDS, help="for each row of the table (default: %(default)g)")
    return parser


def _prefer_installed_library() -> None:
    """Search the checkout last. After `pip install .`, only the installed raftcluster has the C extension."""
    sys.path.sort(key=lambda folder: Path(folder).resolve() == ROOT)


def main() -> int:
    options, others = build_parser().parse_known_args()
    if not find_spec("pysyncobj"):
        sys.exit(f"raftcluster is not installed. In a virtual environment, run: pip install -e {ROOT}")
    if others:
        # The suite uses the checkout's `tests` and the library's internals, so the checkout stays first on the path.
        prerequisites.require(prerequisites.SUITE)
        from benchmarks import suite

        return suite.main()
    _prefer_installed_library()
    from benchmarks import writes

    return writes.run(options.directory, options.seconds)


if __name__ == "__main__":
    sys.exit(main())
