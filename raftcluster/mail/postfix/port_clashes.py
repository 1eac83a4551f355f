"""Finds the settings that expect another program, such as amavis, at the port of the policy server."""

from collections.abc import Iterator
from typing import Final

from raftcluster.mail.postconf import Configuration, split_list
from raftcluster.mail.postfix import filter_rules, paths, policy_services, probes
from raftcluster.mail.postfix.use import to_endpoint

_TRANSPORT_PARAMETERS: Final = ("virtual_transport", "relay_transport", "mailbox_transport", "default_transport")
"""Parameters whose values have the form `TRANSPORT:NEXTHOP`."""


def settings_at(configuration: Configuration, policy: str) -> Iterator[str]:
    """Yield the settings that send mail to the address `policy`, and the SMTP ports configured to listen there."""
    if policy.startswith("unix:"):
        return
    server = to_endpoint(policy)
    for setting, address in _destinations(configuration):
        target = policy_services.endpoint(address)
        # A server that listens on every address receives only the connections that are meant for this host.
        if server.accepts(target) and (not server.is_wildcard or probes.is_on_this_host(target)):
            yield setting
    for port in paths.smtp_ports(configuration):
        if server.accepts(to_endpoint(port.name)):
            yield port.key


def _destinations(configuration: Configuration) -> Iterator[tuple[str, str]]:
    """Yield each setting that names a filter or a next hop, with the address in it."""
    for name in _TRANSPORT_PARAMETERS:
        yield name, configuration.value(name).partition(":")[2]
    pickups = paths.services_running(configuration, "pickup")
    for service in (*paths.servers(configuration), *pickups):
        next_hop = configuration.value("content_filter", service).partition(":")[2]
        yield configuration.setting("content_filter", service), next_hop
        for name in ("smtpd_proxy_filter", "smtpd_milters", "non_smtpd_milters"):
            for item in split_list(configuration.value(name, service)):
                yield configuration.setting(name, service), policy_services.address(item)
        for rule in filter_rules.rules_at(configuration, service):
            yield rule.setting, rule.next_hop
