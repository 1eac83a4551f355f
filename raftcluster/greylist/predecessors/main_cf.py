"""The lines of Postfix's main.cf after a move."""

from __future__ import annotations

import os
import re
import shutil
from typing import Final

from raftcluster.errors import Rejected
from raftcluster.greylist.predecessors.sources import output_of

_RESTRICTIONS: Final = "smtpd_recipient_restrictions"
_SERVICE: Final = re.compile(r"check_policy_service[\s,]+(?:\{\s*([^\s,{}]+)(?:[^{}]|\{[^{}]*\})*\}|([^\s,]+))")


def read_parameters() -> dict[str, str]:
    """The parameters in this host's main.cf; none without Postfix."""
    command = shutil.which("postconf", path=f"{os.environ.get('PATH', '')}:/usr/sbin") or "postconf"
    try:
        text = output_of([command, "-n"], "main.cf", "").decode(errors="replace")
    except Rejected:
        return {}
    return dict(re.findall(r"^(\S+) = ?(.*)$", text, re.MULTILINE))


def changed_lines(parameters: dict[str, str], port: str, restriction: str) -> list[str]:
    """The parameters that ask the policy service at `port`, with `restriction` in its place; or else one that adds it."""

    def replace(service: re.Match[str]) -> str:
        return restriction if re.split("[:/]", service[1] or service[2])[-1] == port else service[0]

    lines = [f"{name} = {_SERVICE.sub(replace, value)}" for name, value in parameters.items()]
    if asking := [line for line in lines if restriction in line]:
        return asking
    present = parameters.get(_RESTRICTIONS) or "permit_mynetworks, permit_sasl_authenticated, reject_unauth_destination"
    before = re.sub(r"(?:^|[\s,]+)(?:permit|reject|defer)[\s,]*$|[\s,]+$", "", present)  # Nothing is asked after these.
    parts = (before, restriction, present[len(before) :].strip(" ,"))
    return [f"{_RESTRICTIONS} = {', '.join(filter(None, parts))}"]
