"""Finds held messages.

Begin with `search`. It takes records and headers from `reading`, and asks `matching` whether they fit. With
`serve --quarantine`, the `index` in its `index_file` makes that quick. `selection` has the stricter rules by which
messages are chosen for a discard or a release of many.
"""
