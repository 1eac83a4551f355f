"""Compiles the benchmarks' Go programs, against Debian's packaged libraries."""

import os
import subprocess
from functools import cache
from pathlib import Path
from typing import Final

from benchmarks.support.paths import ROOT

SOURCES: Final = ROOT / "benchmarks/go"
BUILD: Final = ROOT / "build"
GO_BUILD: Final = {"GO111MODULE": "off", "GOPATH": "/usr/share/gocode", "GOPROXY": "off", "GOFLAGS": ""}


@cache
def build(program: str = "client", *, stdlib_only: bool = False) -> Path:
    """Compile a program, and return its path. Raises `CalledProcessError` if it does not compile.

    With `stdlib_only`, the build needs neither libraries nor a C compiler, and leaves out the parts that do.
    """
    environment = {"GOCACHE": str(Path.home() / ".cache" / "go-build"), **os.environ, **GO_BUILD}
    binary = BUILD / f"bench-{program}"
    if stdlib_only:
        environment.update(GOPATH="", GOFLAGS="-tags=stdlib", CGO_ENABLED="0")
        binary = BUILD / f"bench-{program}-stdlib"
    BUILD.mkdir(parents=True, exist_ok=True)
    subprocess.run(["go", "build", "-o", binary, "."], cwd=SOURCES / program, env=environment, check=True, timeout=300)
    return binary
