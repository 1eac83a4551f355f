"""Lets checks find the records that a previous greylister stored under its own keys. Start with `records`.

`key_schemes` computes the keys for each supported greylister.
"""
