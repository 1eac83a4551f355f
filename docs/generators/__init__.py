"""Generators of the pages that are made from the code: `python -m docs.generators.NAME --write`."""
