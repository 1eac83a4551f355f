"""The `raftcluster` command-line interface.

The entry point is `main`, which lists the commands. `common` defines their shared options, and `output` prints results.
"""
