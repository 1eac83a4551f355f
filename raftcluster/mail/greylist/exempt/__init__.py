"""Built-in exemptions: mail that skips greylisting without an operator having listed it. Start with `built_in`.

`exemption` defines the form in which they are written.

`provider_ranges` fetches the addresses of the large providers, and `member_addresses` finds those of the other members.
"""
