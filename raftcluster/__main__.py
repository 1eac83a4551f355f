"""Entry point for `python -m raftcluster`, which does the same as the command `raftcluster`."""

from raftcluster.cli.entry import run

if __name__ == "__main__":  # Tools such as pydoc import every module of a package.
    run(prog_name="raftcluster")
