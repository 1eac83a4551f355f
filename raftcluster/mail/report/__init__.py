"""The report on greylisting, made of the mail log.

Begin with `figures`, which counts the mails that `maillog.waits` finds. `rows` has the keys, `tables` words the
figures, and `page` draws them. `web/` is the report's card on the status page.
"""
