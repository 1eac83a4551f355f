"""The mail that is exempt from greylisting although no operator has listed it. Begin with `built_in`.

`provider_ranges` fetches the addresses of the large providers, and `member_addresses` finds those of the other members.
"""
