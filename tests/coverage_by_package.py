"""Runs pytest with the given arguments, and prints the coverage of lines and branches for each package.

Only Python is measured: neither the C extension, nor what a process has run before it was killed.
"""

import json
import shutil
import subprocess
import sys
import tempfile
from collections import Counter, defaultdict
from pathlib import Path

from coverage import Coverage

from tests.support.checkout import module_name


def package_of(path: str) -> str:
    """Return the package below raftcluster in which a file lies. The features of mail count as packages."""
    folders = module_name(str(Path(path).with_name("__init__.py"))).split(".")[1:]
    depth = 2 if folders[:1] == ["mail"] else 1
    return ".".join(folders[:depth]) or "raftcluster"


def share(part: int, whole: int) -> str:
    return f"{part / whole:.1%}" if whole else "-"


def print_by_package(measurement: Coverage) -> None:
    with tempfile.NamedTemporaryFile("r") as file:
        measurement.json_report(outfile=file.name)
        report = json.load(file)
    packages: defaultdict[str, Counter[str]] = defaultdict(Counter)
    for path, details in report["files"].items():
        for key in ("num_statements", "covered_lines", "num_branches", "covered_branches"):
            packages[package_of(path)][key] += details["summary"][key]
    print(f"{'package':<18}{'statements':>12}{'covered':>9}{'branches':>12}{'covered':>9}")
    for name, counts in [*sorted(packages.items()), ("all", report["totals"])]:
        statements = share(counts["covered_lines"], counts["num_statements"])
        branches = share(counts["covered_branches"], counts["num_branches"])
        print(f"{name:<18}{counts['num_statements']:>12}{statements:>9}{counts['num_branches']:>12}{branches:>9}")


def main() -> int:
    shutil.rmtree("build/coverage", ignore_errors=True)
    arguments = sys.argv[1:] or ["--numprocesses=4", "--dist=worksteal", "tests"]
    # A test that fails does not prevent the report.
    code = subprocess.run([sys.executable, "-m", "coverage", "run", "-m", "pytest", *arguments]).returncode
    measurement = Coverage()
    measurement.combine()
    measurement.save()
    measurement.html_report(directory="build/coverage/html")
    print_by_package(measurement)
    return code


if __name__ == "__main__":
    sys.exit(main())
