"""`Greylist.explain`, which reports the verdict that a mail would get. Start with `explainer`.

The mail goes through the stages of a check in a `dry_run`. In the third stage, `explanation` only reads the records
that a check would change.
"""
