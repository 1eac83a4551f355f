"""The compiled modules use only syntax that Cython reads as Python does."""

import ast

import pytest

from raftcluster.native.sources import MODULES, source_files

CYTHON_READS = (3, 11)
"""Cython rejects type parameters and lazy imports. It accepts `except A, B:`, but then catches only `A`."""


@pytest.mark.parametrize("module", MODULES)
def test_compiled_module_has_no_syntax_that_cython_reads_differently(module):
    file = source_files()[f"{module.replace('.', '/')}.py"]
    ast.parse(file.read_bytes(), file, feature_version=CYTHON_READS)


@pytest.mark.parametrize(
    "source", ["try: pass\nexcept OSError, ValueError: pass", "def f[T](x: T): pass", "type A = int", "t'{1}'"]
)
def test_newer_syntax_is_detected(source):
    with pytest.raises(SyntaxError):
        ast.parse(source, feature_version=CYTHON_READS)
