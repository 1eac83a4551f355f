"""Writes a second of the greylist and of objects, beside other systems. Begin in `cases`."""
