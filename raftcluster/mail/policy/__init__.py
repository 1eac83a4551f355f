"""The policy server, which answers Postfix's requests with the greylist's verdicts.

Start with `server`. A request is read by `poller` and `connection`, and parsed by `protocol`.
"""
