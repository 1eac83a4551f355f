"""Configuration: values by key with revisions, history, schemas and large values.

Begin with `machine`, the tables and commands. It uses `rules` for keys and errors, `schema` to validate values, and `blobs` to
store large ones. `change_chain` verifies the history. DESIGN.md has the reasons.
"""
