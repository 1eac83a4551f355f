"""Node-side handling of the greylist's settings, which `machine.settings` defines.

`known` caches them in memory for checks. `texts` parses their human-readable values, and `first_settings` creates the
initial settings of a new cluster.
"""
