"""The keywords that Postfix accepts in restriction lists and access tables, per postconf(5) and access(5)."""

import re
from collections.abc import Collection, Iterator
from typing import Final

NEWEST_POSTFIX: Final = (3, 11)
"""The newest Postfix version that this module covers. Later versions may accept more keywords."""
REMOVED_IN_3_9: Final = {
    "check_relay_domains": "reject_unauth_destination",
    "permit_naked_ip_address": "permit_mynetworks",
    "reject_maps_rbl": "reject_rbl_client",
}
"""Removed restrictions, mapped to their successors. Postfix 3.9 and later defer mail that reaches one of them."""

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
_ACTION: Final = re.compile(
    r"""(?: ok | relay | dunno | reject | defer | defer_if_(?:permit|reject) | bcc | discard | filter | hangup | hold
        | info | prepend | redirect | warn | [45][0-9][0-9] ) (?:[ \t].*)?
    | [0-9]+""",
    re.VERBOSE | re.IGNORECASE | re.DOTALL,
)
"""Matches an action, with any text after whitespace. Postfix reads every other result as a list of restrictions."""
FINAL_RESTRICTIONS: Final = ("permit", "reject", "defer")
"""Restrictions after which Postfix ignores the rest of the list."""
MAYBE_FINAL: Final = re.compile(r"permit_\w+|(?:reject|defer)_unauth_destination", re.IGNORECASE)
"""Matches restrictions that may decide every mail that reaches them, so that the rest of the list is ignored.

Whether they do depends on the key of the access table's entry, and on where the table is used.
"""


def is_restriction(word: str) -> bool:
    """Return True if `word` is one of Postfix's built-in restrictions, ignoring case."""
    return bool(WITH_ARGUMENT.fullmatch(word.lower()) or _WITHOUT_ARGUMENT.fullmatch(word.lower()))


def is_action(text: str, classes: Collection[str]) -> bool:
    """Return True if Postfix accepts `text` as the result of an access table, given the site's restriction classes."""
    return not action_fault(text, classes, final_words=())


def action_fault(text: str, classes: Collection[str], final_words: Collection[str]) -> str:
    """Return why Postfix cannot use `text` as the result of an access table, or an empty string if it can.

    `classes` are the site's restriction classes. `final_words` are assumed to decide every mail, and so end the list.
    """
    text = text.strip()
    if _ACTION.fullmatch(text):
        return ""
    words = re.findall(r"[^\s,]+", text)
    if not words:
        return f"{text!r:.80} is not an action"
    if "$" in words[0]:  # A regular-expression table builds the action from what it matched.
        return ""
    if fault := _list_fault(iter(words), classes, final_words):
        return fault
    if ":" in text:
        return f"{text!r:.80} has a colon; put a table or a policy service into a restriction class, and name that"
    return ""


def _list_fault(words: Iterator[str], classes: Collection[str], final_words: Collection[str]) -> str:
    for word in words:
        if word.lower() in FINAL_RESTRICTIONS or word in final_words or "$" in word:
            break
        if word.startswith("#"):
            return "a comment must stand on a line of its own"
        if word.isdecimal():
            return f"{word!r:.80} is not an action here; only a code from 400 to 599 may have a space and a text"
        if word not in classes and not is_restriction(word):
            if _ACTION.fullmatch(word):
                return f"the action {word!r} must come first, and have no comma behind it"
            return f"{word!r:.80} is not an action, a restriction or a class"
        if WITH_ARGUMENT.fullmatch(word.lower()):
            next(words, None)
    return ""
