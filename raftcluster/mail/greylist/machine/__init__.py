"""The greylist's replicated state: triplet records, auto-allowed clients and settings.

Start with `rules` and `standing`, then read `machine` and `checks`. `settings` explains how to add a setting.
Invariants:

1. The first check of a triplet reads one row of `records`, and follows its `aliases`.
2. Every record, client and alias is in the expiry index exactly once. Its row may remain after it has expired. Checks
   and listings then ignore the row, but the row counts still include it.
3. While `privacy` is on, no address or network is added to any table. Turning it on does not erase those that are
   already stored.
"""
