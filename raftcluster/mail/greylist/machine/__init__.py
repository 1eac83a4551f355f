"""The greylist's replicated state: triplet records, auto-allowed clients and settings.

Start with `rules`, then read `machine`. `settings` explains how to add a setting. Invariants:

1. The first check of a triplet reads one row of `records`, and follows its `aliases`.
2. Every record, client and alias is in the expiry index exactly once. Its row may remain after it has expired, but that
   is not visible in any result.
3. With `privacy` on, no table contains an address or a network.
"""
