"""The words that Postfix knows in a list of restrictions and in an access table, after postconf(5) and access(5)."""

from __future__ import annotations

import re
from collections.abc import Collection
from typing import Final

NEWEST_POSTFIX: Final = (3, 11)
"""A later version may know further words."""

WITH_TABLE: Final = re.compile(
    r"check_(?:(?:client|reverse_client_hostname|helo|sender|recipient)(?:_a|_mx|_ns)?|ccert|sasl|etrn)_access"
)
WITH_ARGUMENT: Final = re.compile(
    rf"""{WITH_TABLE.pattern} | check_policy_service | sleep | permit_(?:dnswl|rhswl)_client
    | reject_rbl(?:_client)? | reject_rhsbl_(?:client|reverse_client|helo|sender|recipient)""",
    re.VERBOSE,
)
_WITHOUT_ARGUMENT: Final = re.compile(
    r"""permit | reject | defer | defer_if_(?:permit|reject) | warn_if_reject
    | permit_(?:mynetworks|inet_interfaces|sasl_authenticated|tls_(?:all_)?clientcerts|naked_ip_address)
    | permit_(?:auth_destination|mx_backup) | (?:reject|defer)_unauth_destination
    | reject_(?:invalid|non_fqdn|unknown)(?:_helo)?_hostname
    | reject_(?:non_fqdn|unlisted|unverified)_(?:sender|recipient)
    | reject_unknown_(?:client|(?:reverse_)?client_hostname|address|(?:sender|recipient)_domain)
    | reject_(?:authenticated_|unauthenticated_|known_)?sender_login_mismatch
    | reject_(?:unauth_pipelining|plaintext_session|multi_recipient_bounce|maps_rbl)
    | check_(?:recipient_maps|relay_domains)""",
    re.VERBOSE,
)
_ACTION: Final = re.compile(r"ok|relay|dunno|bcc|discard|filter|hangup|hold|info|prepend|redirect|warn|[0-9]+")


def is_restriction(word: str) -> bool:
    """Return True for the name of one of Postfix's own restrictions, in any case."""
    return bool(WITH_ARGUMENT.fullmatch(word.lower()) or _WITHOUT_ARGUMENT.fullmatch(word.lower()))


def is_action(text: str, classes: Collection[str]) -> bool:
    """Return True if `text` begins as the result of an access table must, at a site with these restriction classes."""
    word = re.split(r"[\s,]", text.strip())[0]
    return word in classes or is_restriction(word) or bool(_ACTION.fullmatch(word.lower()))
