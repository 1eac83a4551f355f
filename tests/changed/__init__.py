"""The tests of what has changed, for `./run check`."""
