"""Generated stories of an operator: things go wrong in a row, and the operator then does what the product advises.

Begin with `story`, which says what a story is, and `rules`, which says what it must keep.
"""
