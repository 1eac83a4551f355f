"""Checks find the records that a previous greylister has left under keys of its own. Begin with `records`.

`key_schemes` makes the keys of each such greylister.
"""
