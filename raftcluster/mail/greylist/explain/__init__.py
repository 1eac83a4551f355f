"""`Greylist.explain`, which tells the verdict that a mail would get. Begin with `dry_run`.

The mail takes the stages of a check. In the third, `explanation` reads the records where a check would change them.
"""
