"""Differential tests of compiled code, the same code uncompiled, and release 1.0."""
