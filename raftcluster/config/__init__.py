"""The configuration, `node.config`: values by key, with revisions, history, schemas and large values.

Begin with `machine`, which has the tables and the commands. It uses `rules` for keys and errors, `schema` to validate
values, and `blobs` to store large ones. `change_chain` verifies the history. DESIGN.md has the reasons.

`api` is what a program calls. It is helped by `history`, `uploads`, `typed_settings`, `registration`, `local_keys`
and `reconciler`.
"""
