"""Measures a node's disk I/O, with full tables and at the rates of real sites. Begin in `__main__`."""
