"""Rules for what DNS answers mean for a mail. These functions do no lookups.

An SPF pass does not exempt mail by default, because spam domains publish SPF records, too.
"""

from typing import Final

from raftcluster.mail.greylist.dns.results import DnsResults
from raftcluster.mail.greylist.envelope.client_names import is_access_line, is_rented_host
from raftcluster.mail.greylist.exempt.built_in import is_provider_record, suspicion
from raftcluster.mail.greylist.machine.check import Mail
from raftcluster.mail.greylist.machine.settings import Settings

SPF_FAILURES: Final = ("fail", "softfail")
"""The results with which a domain disowns a client, the stronger one first."""


def objection(results: DnsResults) -> str:
    """Return why DNS makes a mail suspect (a blocklist entry or an SPF failure), or an empty string."""
    if results.listed_by:
        return f"{results.listed_by} lists the client"
    if results.spf.result in SPF_FAILURES:
        return f"the sender may be forged (SPF {results.spf.result})"
    return ""


def is_exempt(settings: Settings, mail: Mail, results: DnsResults) -> bool:
    """Return True if SPF exempts the mail from the wait."""
    if not settings.skip_spf or results.listed_by:
        return False
    if settings.exempt_providers and any(map(is_provider_record, results.spf.domains)):
        return True
    return settings.spf == "exempt" and bool(spf_pool(mail, results))


def may_be_correspondent(settings: Settings, mail: Mail, results: DnsResults) -> bool:
    """Return True if the mail should be rechecked as a possible reply from a correspondent.

    The first check ignores correspondents if the client's name is suspicious. Such a client gets a second chance if it
    passes SPF and is on no blocklist. A bot gains nothing by publishing its own SPF record, because the record that
    counts is that of the correspondent's domain.
    """
    is_vouched = results.spf.result == "pass" and not results.listed_by
    return (
        is_vouched and settings.correspondents and bool(mail.client_name and suspicion(mail.client_name, mail.client))
    )


def spf_pool(mail: Mail, results: DnsResults) -> str:
    """Return the sender's domain if the client is one of its mail servers, and an empty string otherwise.

    A spam domain can list its bots in its SPF record. Bots do not count as servers, because they have dynamic or
    residential addresses, or lack a proper name and are scattered over many networks.
    """
    named_as = results.spf.named_as
    name = mail.client_name
    if not named_as or results.listed_by or is_access_line(name):
        return ""
    is_server = named_as == "range" or is_rented_host(name) or not suspicion(name, mail.client)
    return results.spf.domains[0] if is_server else ""
