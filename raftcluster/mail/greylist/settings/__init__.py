"""A node's part in the greylist's settings, which `machine.settings` defines.

`known` keeps them in memory for checks. `texts` reads their values as people write them, and `first_settings` makes
those of a new cluster.
"""
