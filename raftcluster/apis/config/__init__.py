"""The configuration in one process: `api`, with `history`, `uploads`, `typed_settings`, `local_keys` and `reconciler`."""
