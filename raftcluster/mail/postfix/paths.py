"""The services through which mail enters a site, comes back from a content filter, and is released."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final

from raftcluster.errors import Refusal
from raftcluster.mail.postconf import MAPPINGS, Configuration, MasterService, split_list
from raftcluster.mail.postfix.use import Endpoint, to_endpoint

_SUBMISSION_PORTS: Final = (465, 587)
_SPAM_MILTER: Final = re.compile(r"spam|amavis|:11332\b", re.IGNORECASE)
_OTHER_MILTER: Final = re.compile(r"dkim|dmarc|openarc|srs|:(8891|8892|8893|12301|54321)\b", re.IGNORECASE)
"""These milters sign, verify or rewrite, and mark no spam. The numbers are the ports that their guides use."""


def servers(configuration: Configuration) -> list[MasterService]:
    """Return all SMTP servers."""
    return [
        each for each in configuration.services.values() if each.command == "smtpd" and _is_enabled(configuration, each)
    ]


def smtp_ports(configuration: Configuration) -> list[MasterService]:
    """Return the services that take SMTP connections from the network."""
    ports = [
        each for each in configuration.services.values() if each.type == "inet" and _is_enabled(configuration, each)
    ]
    return [each for each in ports if each.command in ("smtpd", "postscreen")]


def names(services: Iterable[MasterService]) -> str:
    """Return the services' names for a message."""
    return " and ".join(dict.fromkeys(each.key for each in services))


def required_entrances(configuration: Configuration) -> list[MasterService]:
    """Return `entrances`, or raise `Refusal` if there are none."""
    if found := entrances(configuration):
        return found
    remedy = "enable the service `smtp inet` in master.cf"
    raise Refusal("Postfix has no SMTP server for mail from other sites", subject="master.cf", remedy=remedy)


def entrances(configuration: Configuration) -> list[MasterService]:
    """Return the SMTP servers that take mail from other sites.

    These are the ones at port 25 or behind postscreen. A site with neither, as in a container, has them at other ports.
    """
    smtpds = servers(configuration)
    public = [each for each in smtpds if each.type == "inet" and not to_endpoint(each.name).is_loopback]
    has_postscreen = any(each.command == "postscreen" for each in configuration.services.values())
    usual = [each for each in smtpds if each.type == "pass" and has_postscreen]
    usual += [each for each in public if to_endpoint(each.name).port == 25]
    return (
        usual
        or [each for each in public if not is_for_submission(each) and not _takes_mail_back(each)]
        or [each for each in smtpds if to_endpoint(each.name).port == 25]
    )


def listener(configuration: Configuration, address: Endpoint) -> MasterService | None:
    """Return the service that gets the connections to `address`, or None."""
    services = (each for each in configuration.services.values() if each.type == "inet")
    return next((each for each in services if to_endpoint(each.name).accepts(address)), None)


def content_filter(configuration: Configuration, service: MasterService) -> str:
    """Return the filter to which `service` passes mail, before or after the queue. It is empty if there is none."""
    return configuration.value("smtpd_proxy_filter", service) or configuration.value("content_filter", service)


def returns(configuration: Configuration, target: str, release: Endpoint) -> list[MasterService]:
    """Return the services at which the content filter `target` may hand mail back."""
    others = (*entrances(configuration), listener(configuration, release))
    ports = [
        each
        for each in configuration.services.values()
        if each.command == "smtpd" and each not in others and not is_for_submission(each)
        if _takes_mail_back(each) or to_endpoint(each.name).is_loopback
        if not content_filter(configuration, each)
    ]
    transport = configuration.services.get(f"{target.partition(':')[0]}/unix")
    if transport is None or transport.command != "pipe":
        return ports
    # A script may call sendmail or a port. If `pickup` has a further filter, that one hands mail back at a port.
    pickups = [each for each in configuration.services.values() if each.command == "pickup"]
    pickups = [each for each in pickups if not configuration.value("content_filter", each)]
    return pickups if pickups and "sendmail" in transport.arguments else [*ports, *pickups]


def cleanup(configuration: Configuration, service: MasterService) -> MasterService | None:
    """Return the service that checks the headers and maps the addresses of the mail that `service` takes."""
    return configuration.services.get(f"{configuration.value('cleanup_service_name', service)}/unix")


def has_option(configuration: Configuration, service: MasterService, option: str) -> bool:
    """Return True if the service's `receive_override_options` have `option`."""
    return option in split_list(configuration.value("receive_override_options", service).lower())


def mappings(configuration: Configuration, service: MasterService) -> set[str]:
    """Return those of `MAPPINGS` that are applied to the mail that `service` takes."""
    if not is_mapping(configuration, service):
        return set()
    return {name for name in MAPPINGS if configuration.value(name, cleanup(configuration, service))}


def is_mapping(configuration: Configuration, service: MasterService) -> bool:
    """Return True if addresses are mapped in the mail that `service` takes, as soon as the site has any map."""
    is_proxy = service.command == "smtpd" and configuration.value("smtpd_proxy_filter", service)
    return not is_proxy and not has_option(configuration, service, "no_address_mappings")


def aliases_of_archive(configuration: Configuration, tables: Iterable[str]) -> list[str]:
    """Return these tables of virtual aliases, narrowed to the address in `always_bcc`."""
    archive = configuration.value("always_bcc")
    return [f"pipemap:{{inline:{{{archive}={archive}}},{table}}}" for table in tables]


def marking_milters(configuration: Configuration, service: MasterService) -> list[str]:
    """Return the milters of `service`, except those that are known not to mark spam."""
    if has_option(configuration, service, "no_milters"):
        return []
    parameter = "smtpd_milters" if service.command == "smtpd" else "non_smtpd_milters"
    milters = split_list(configuration.value(parameter, service))
    return [each for each in milters if not _OTHER_MILTER.search(each)]


def has_spam_milter(configuration: Configuration, service: MasterService) -> bool:
    """Return True if a milter of `service` is known as a spam filter, by its name or port."""
    return any(_SPAM_MILTER.search(each) for each in marking_milters(configuration, service))


def has_flags_for_one(transport: MasterService) -> bool:
    """Return True if the service adds Delivered-To or X-Original-To, which it can do for one recipient only."""
    return re.search(r"\bflags=\w*[DO]", transport.arguments) is not None


def defers_mail_to_several(configuration: Configuration) -> bool:
    """Return True if the stock service `lmtp` has such flags, and also the limit that the manual of 0.2 printed."""
    lmtp = configuration.services.get("lmtp/unix")
    has_flags = lmtp is not None and has_flags_for_one(lmtp)
    return has_flags and configuration.value("lmtp_destination_recipient_limit") == "1000"


def is_for_submission(service: MasterService) -> bool:
    """Return True for a port at which the site's users hand in their mail."""
    is_originating = service.overrides.get("milter_macro_daemon_name") == "ORIGINATING"
    return is_originating or to_endpoint(service.name).port in _SUBMISSION_PORTS


def _is_enabled(configuration: Configuration, service: MasterService) -> bool:
    disabled = split_list(configuration.value("master_service_disable"))
    return not {service.type, service.key, f"{service.name}.{service.type}"}.intersection(disabled)


def _takes_mail_back(service: MasterService) -> bool:
    return any(service.overrides.get(name) == "" for name in ("content_filter", "smtpd_proxy_filter"))
