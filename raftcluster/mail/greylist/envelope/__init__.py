"""What can be inferred from a mail's envelope alone, without any lookup.

`addresses` derives the forms of senders and recipients, `client_names` classifies the client's host name, and `idn`
converts internationalized domains.
"""
