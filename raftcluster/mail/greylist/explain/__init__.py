"""`Greylist.explain`, which reports the verdict that a mail would get. Start with `explainer`.

`dry_run` takes the mail through the stages of a check. In place of the third stage, which would change the records,
`explanation` only reads them.
"""
