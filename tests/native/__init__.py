"""Differential tests of the C extension and its Python equivalents."""
