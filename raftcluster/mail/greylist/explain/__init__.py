"""`Greylist.explain`, which tells the verdict that a mail would get. Begin with `explainer`.

The mail takes the stages of a check in a `dry_run`. In the third stage, `explanation` reads the records where a check
would change them.
"""
