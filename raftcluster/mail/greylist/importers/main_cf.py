"""The lines of Postfix's main.cf after a move."""

from __future__ import annotations

import re
from typing import Final

from raftcluster.errors import Rejected
from raftcluster.mail.postconf import postconf, to_parameters

_RESTRICTIONS: Final = "smtpd_recipient_restrictions"
_SERVICE: Final = re.compile(r"check_policy_service[\s,]+(?:\{\s*([^\s,{}]+)(?:[^{}]|\{[^{}]*\})*\}|([^\s,]+))")


def read_parameters() -> dict[str, str]:
    """The parameters in this host's main.cf; none without Postfix."""
    try:
        return to_parameters(postconf("-n"))
    except Rejected:
        return {}


def changed_lines(parameters: dict[str, str], port: str, restriction: str) -> list[str]:
    """Return the lines of main.cf that have to change so that Postfix uses `restriction`.

    In each parameter that asks the policy service at `port`, the restriction takes the place of that service. If there
    is no such parameter, one line adds the restriction.
    """

    def replace(service: re.Match[str]) -> str:
        return restriction if _is_at(service, port) else service[0]

    lines = [f"{name} = {_SERVICE.sub(replace, value)}" for name, value in parameters.items()]
    if asking := [line for line in lines if restriction in line]:
        return asking
    present = parameters.get(_RESTRICTIONS) or "permit_mynetworks, permit_sasl_authenticated, reject_unauth_destination"
    before = re.sub(r"(?:^|[\s,]+)(?:permit|reject|defer)[\s,]*$|[\s,]+$", "", present)  # Nothing is asked after these.
    parts = (before, restriction, present[len(before) :].strip(" ,"))
    return [f"{_RESTRICTIONS} = {', '.join(filter(None, parts))}"]


def warnings(parameters: dict[str, str], predecessor: str, port: str, restriction: str) -> list[str]:
    """A warning if `changed_lines` replaces nothing, so that Postfix may go on asking the predecessor."""
    services = [each for value in parameters.values() for each in _SERVICE.finditer(value.replace(restriction, ""))]
    if any(_is_at(each, port) for each in services):
        return []
    if services:
        places = ", ".join(dict.fromkeys(each[1] or each[2] for each in services))
        problem = f"Nothing was replaced in main.cf, which still asks {places}"
    elif port and not any(restriction in value for value in parameters.values()):
        problem = f"Nothing was replaced in main.cf, which does not ask {predecessor}"
    else:
        return []
    return [f"{problem}. Take the other greylister out of Postfix before you stop it, or all mail is deferred."]


def _is_at(service: re.Match[str], port: str) -> bool:
    return re.split("[:/]", service[1] or service[2])[-1] == port
