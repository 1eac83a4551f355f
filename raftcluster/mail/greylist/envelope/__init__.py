"""What the parts of a mail's envelope tell by themselves, without any look-up.

`addresses` has the forms of senders and recipients, `client_names` judges the name of the client, and `idn` spells
international domains.
"""
