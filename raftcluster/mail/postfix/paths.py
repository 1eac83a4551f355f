"""Finds the services in master.cf through which mail enters a site, comes back from a filter, and is released."""

import re
from collections.abc import Iterable
from typing import Final

from raftcluster.errors import Refusal
from raftcluster.mail.postconf import MAPPINGS, Configuration, MasterService, split_list
from raftcluster.mail.postfix.use import Endpoint, to_endpoint

_SUBMISSION_PORTS: Final = (465, 587)
_SPAM_MILTER_PATTERN: Final = re.compile(r"spam|amavis|:11332\b", re.IGNORECASE)
"""Matches the address of a milter that marks spam, by a keyword or by rspamd's port."""
_NON_SPAM_MILTER_PATTERN: Final = re.compile(r"dkim|dmarc|openarc|srs|:(8891|8892|8893|12301|54321)\b", re.IGNORECASE)
"""Matches milters that sign, verify or rewrite, and mark no spam. The numbers are the ports that their guides use."""


def services_running(configuration: Configuration, command: str) -> list[MasterService]:
    """Return the entries of master.cf that run this daemon, whether they are enabled or not."""
    return [service for service in configuration.services.values() if service.command == command]


def servers(configuration: Configuration) -> list[MasterService]:
    """Return all SMTP servers that are enabled."""
    return [server for server in services_running(configuration, "smtpd") if _is_enabled(configuration, server)]


def smtp_ports(configuration: Configuration) -> list[MasterService]:
    """Return the enabled services that accept SMTP connections from the network."""
    ports = []
    for service in configuration.services.values():
        speaks_smtp = service.command in ("smtpd", "postscreen")
        if speaks_smtp and service.type == "inet" and _is_enabled(configuration, service):
            ports.append(service)
    return ports


def names(services: Iterable[MasterService]) -> str:
    """Return the services' names, joined for use in a message."""
    return " and ".join(dict.fromkeys(service.key for service in services))


def required_entrances(configuration: Configuration) -> list[MasterService]:
    """Return the SMTP servers that accept mail from other sites. Raises `Refusal` if there are none."""
    if entrance_servers := entrances(configuration):
        return entrance_servers
    remedy = "enable the service `smtp inet` in master.cf"
    raise Refusal("Postfix has no SMTP server for mail from other sites", subject="master.cf", remedy=remedy)


def entrances(configuration: Configuration) -> list[MasterService]:
    """Return the SMTP servers that accept mail from other sites.

    Normally these are the servers on port 25 or behind postscreen. A site with neither, as in a container, has them on
    other ports.
    """
    all_servers = servers(configuration)
    public_servers = []
    for server in all_servers:
        if server.type == "inet" and not to_endpoint(server.name).is_loopback:
            public_servers.append(server)

    usual_entrances = []
    if services_running(configuration, "postscreen"):
        # postscreen listens on the port itself, and passes connections on to an smtpd of type `pass`.
        usual_entrances += [server for server in all_servers if server.type == "pass"]
    usual_entrances += [server for server in public_servers if to_endpoint(server.name).port == 25]
    if usual_entrances:
        return usual_entrances

    others = [server for server in public_servers if not is_for_submission(server) and not _is_reinjection_port(server)]
    if others:
        return others
    # As a last resort, port 25 counts even on a loopback address.
    return [server for server in all_servers if to_endpoint(server.name).port == 25]


def listener(configuration: Configuration, address: Endpoint) -> MasterService | None:
    """Return the service that receives connections to `address`, or None."""
    for service in configuration.services.values():
        if service.type == "inet" and to_endpoint(service.name).accepts(address):
            return service
    return None


def content_filter(configuration: Configuration, service: MasterService) -> str:
    """Return the before-queue or after-queue filter to which `service` passes mail, or "" if there is none."""
    return configuration.value("smtpd_proxy_filter", service) or configuration.value("content_filter", service)


def returns(configuration: Configuration, target: str, release: Endpoint) -> list[MasterService]:
    """Return the services at which the content filter `target` (`TRANSPORT:NEXTHOP`) may reinject mail."""
    ports = _return_ports(configuration, release)
    transport_name = target.partition(":")[0]
    transport = configuration.services.get(f"{transport_name}/unix")
    if transport is None or transport.command != "pipe":
        return ports

    # pipe(8) runs a script, which may reinject mail at a port, or with sendmail(1) and thus through `pickup`. If
    # `pickup` has another filter, that filter reinjects mail at a port.
    pickups = []
    for pickup in services_running(configuration, "pickup"):
        if not configuration.value("content_filter", pickup):
            pickups.append(pickup)
    if pickups and "sendmail" in transport.arguments:
        return pickups
    return [*ports, *pickups]


def _return_ports(configuration: Configuration, release: Endpoint) -> list[MasterService]:
    """Return the SMTP servers that seem to be meant for mail that has passed its last content filter."""
    with_other_use = (*entrances(configuration), listener(configuration, release))
    ports = []
    for server in services_running(configuration, "smtpd"):
        if server in with_other_use or is_for_submission(server):
            continue
        is_internal = _is_reinjection_port(server) or to_endpoint(server.name).is_loopback
        # A port with a filter of its own lies between two filters of a chain.
        if is_internal and not content_filter(configuration, server):
            ports.append(server)
    return ports


def cleanup(configuration: Configuration, service: MasterService) -> MasterService | None:
    """Return the cleanup service for mail accepted by `service`, or None if master.cf lacks it.

    That service checks the mail's headers and maps its addresses.
    """
    return configuration.services.get(f"{configuration.value('cleanup_service_name', service)}/unix")


def has_option(configuration: Configuration, service: MasterService, option: str) -> bool:
    """Return True if the service's `receive_override_options` include `option`."""
    return option in split_list(configuration.value("receive_override_options", service).lower())


def mappings(configuration: Configuration, service: MasterService) -> set[str]:
    """Return the subset of `MAPPINGS` that is applied to mail accepted by `service`."""
    if not is_mapping(configuration, service):
        return set()
    return {name for name in MAPPINGS if configuration.value(name, cleanup(configuration, service))}


def is_mapping(configuration: Configuration, service: MasterService) -> bool:
    """Return True if address mapping is enabled for mail accepted by `service`, even if the site has no maps yet."""
    if service.command == "smtpd" and configuration.value("smtpd_proxy_filter", service):
        return False  # The mail goes to a before-queue filter, and not to the cleanup service that maps addresses.
    return not has_option(configuration, service, "no_address_mappings")


def aliases_of_archive(configuration: Configuration, tables: Iterable[str]) -> list[str]:
    """Wrap each of these virtual alias tables so that it expands only the archive address in `always_bcc`."""
    archive = configuration.value("always_bcc")
    # A pipemap feeds the result of each table to the next. The inline table matches only the archive's address.
    return [f"pipemap:{{inline:{{{archive}={archive}}},{table}}}" for table in tables]


def marking_milters(configuration: Configuration, service: MasterService) -> list[str]:
    """Return the milters of `service`, except those that are known not to mark spam."""
    milters = _milters(configuration, service)
    return [milter for milter in milters if not _NON_SPAM_MILTER_PATTERN.search(milter)]


def has_spam_milter(configuration: Configuration, service: MasterService) -> bool:
    """Return True if a milter of `service` is recognized as a spam filter by its name or port."""
    return any(_SPAM_MILTER_PATTERN.search(milter) for milter in marking_milters(configuration, service))


def greylisting_milters(configuration: Configuration, server: MasterService) -> list[str]:
    """Return the milters of an SMTP server that seem to greylist, judging by their address."""
    milters = _milters(configuration, server)
    return [milter for milter in milters if re.search(r"gr[ea]y-?list|milter-gr[ea]y", milter, re.IGNORECASE)]


def _milters(configuration: Configuration, service: MasterService) -> list[str]:
    if has_option(configuration, service, "no_milters"):
        return []
    parameter = "smtpd_milters" if service.command == "smtpd" else "non_smtpd_milters"
    return split_list(configuration.value(parameter, service))


def has_flags_for_one(transport: MasterService) -> bool:
    """Return True if the service adds Delivered-To or X-Original-To, which it can do for one recipient only."""
    return re.search(r"\bflags=\w*[DO]", transport.arguments) is not None


def is_for_submission(service: MasterService) -> bool:
    """Return True for a port on which the site's users submit their mail."""
    # The submission services in Postfix's stock master.cf have this option.
    is_originating = service.overrides.get("milter_macro_daemon_name") == "ORIGINATING"
    return is_originating or to_endpoint(service.name).port in _SUBMISSION_PORTS


def _is_enabled(configuration: Configuration, service: MasterService) -> bool:
    """Return False if `master_service_disable` names the service or its type.

    As in all of Postfix's lists of patterns, the first match decides, and `!` before a pattern makes an exception.
    """
    name = service.name.lower()
    spellings = (service.type, f"{name}/{service.type}", f"{name}.{service.type}")  # Postfix up to 2.10 wrote the dot.
    for pattern in split_list(configuration.value("master_service_disable").lower()):
        if pattern.removeprefix("!") in spellings:
            return pattern.startswith("!")
    return True


def _is_reinjection_port(service: MasterService) -> bool:
    """Return True if the service disables a filter, as a reinjection port must do to avoid a loop."""
    return any(service.overrides.get(name) == "" for name in ("content_filter", "smtpd_proxy_filter"))
