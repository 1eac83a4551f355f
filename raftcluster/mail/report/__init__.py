"""The greylisting report, computed from the mail log.

Start with `figures`, which counts the mails that `maillog.waits` finds. `rows` defines the report's data types,
`tables` turns the figures into sentences and tables, and `page` renders them as HTML. `web/` is the report's card on
the status page.
"""
