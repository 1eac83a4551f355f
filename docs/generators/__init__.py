"""Generators of the pages that are made from the code: `./run docs`."""
