"""The `raftcluster` command-line interface.

A process starts in `entry`, `main` is the top-level command, and `command_table` lists the others. `common` defines
their shared options and clients, and `output` prints results.
"""
