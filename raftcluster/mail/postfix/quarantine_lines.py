"""The lines that lead marked mail to the node, and released mail on as if it had never been held."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final

from raftcluster.errors import Refusal
from raftcluster.mail.postconf import Configuration, MasterService, split_list
from raftcluster.mail.postfix import filter_rules, paths
from raftcluster.mail.postfix.edits import Edits
from raftcluster.mail.postfix.filter_rules import CONTENT_CHECKS, Hold, Rule
from raftcluster.mail.postfix.use import Endpoint, Marker, to_endpoint

MARK: Final = "/^X-Spam(-Flag)?:[[:space:]]*Yes/"
"""rspamd writes `X-Spam: Yes`; amavis and SpamAssassin write `X-Spam-Flag: YES`. Postfix ignores the case."""
RECIPIENTS: Final = 1000
"""This many recipients of a mail are held as one message. It is also the number that smtpd accepts by default."""
INLINE_RULES_SINCE: Final = (3, 7)

_TRANSPORT: Final = {"lmtp_line_length_limit": "0", "lmtp_tls_security_level": "none"}
_TRANSPORT_IF_SET: Final = {
    "lmtp_tls_wrappermode": "no",
    "lmtp_tls_policy_maps": "",
    "lmtp_sasl_auth_enable": "no",
    "lmtp_generic_maps": "",
    "lmtp_header_checks": "",
    "lmtp_mime_header_checks": "",
    "lmtp_nested_header_checks": "",
    "lmtp_body_checks": "",
}
"""These settings are meant for a mailbox server. They are overridden only at a site that has them."""
_PORT: Final = {
    "smtpd_milters": "",
    "content_filter": "",
    "smtpd_relay_restrictions": "permit_mynetworks,reject",
    "smtpd_client_restrictions": "",
    "smtpd_helo_restrictions": "",
    "smtpd_sender_restrictions": "",
    "smtpd_recipient_restrictions": "",
    "local_header_rewrite_clients": "",
    "smtpd_tls_security_level": "none",
    "message_size_limit": "0",
}
_PORT_IF_SET: Final = {
    "smtpd_proxy_filter": "",
    "smtpd_milter_maps": "",
    "smtpd_data_restrictions": "",
    "smtpd_end_of_data_restrictions": "",
    "smtpd_upstream_proxy_protocol": "",
    "smtpd_tls_wrappermode": "no",
    "smtpd_tls_req_ccert": "no",
    "smtpd_reject_unlisted_sender": "no",
}


def add_lines(
    edits: Edits, configuration: Configuration, node: Endpoint, release: Endpoint, marked_by: Marker | None
) -> None:
    """Add the transport to `node`, the rule for marked mail, and the port `release`.

    Raises `Refusal` if the site has no place for the rule, or uses that port for something else.
    """
    entrances = paths.entrances(configuration)
    if not entrances:
        remedy = "enable the service `smtp inet` in master.cf"
        raise Refusal("Postfix has no SMTP server for mail from other sites", subject="master.cf", remedy=remedy)
    transport = filter_rules.transport_name(configuration)
    target = f"{transport}:inet:{node}"
    _add_transport(edits, configuration, transport)
    _correct_rules(edits, configuration, node, target)
    present = filter_rules.holds(configuration, node, release)
    holds: list[Hold] = []
    for entrance in entrances:
        own = filter_rules.effective_holds(configuration, entrance, present, marked_by)
        marker = marked_by or paths.marker(configuration, entrance)
        holds += own or _add_rule(edits, configuration, entrance, marker, release, target)
    if release.is_loopback:
        _add_release_port(edits, configuration, release, holds)
    else:
        edits.note(f"Released mail goes to {release}, which is no loopback address: set that server up by hand.")


def _add_transport(edits: Edits, configuration: Configuration, name: str) -> None:
    edits.explain("Quarantine: a transport of its own leads to the node, so that the service lmtp stays as it is.")
    transport = edits.service(f"{name} unix - - n - - lmtp")
    _override_all(edits, configuration, transport, _TRANSPORT, _TRANSPORT_IF_SET)
    edits.set(f"{name}_destination_recipient_limit", str(RECIPIENTS))
    if paths.defers_mail_to_several(configuration):
        edits.set("lmtp_destination_recipient_limit", "1")


def _correct_rules(edits: Edits, configuration: Configuration, node: Endpoint, target: str) -> None:
    """Lead the site's present rules to `target`, such as those that name the stock service `lmtp`."""
    edits.explain("Quarantine: the present rules use that transport.")
    corrected: set[str] = set()
    for rule in filter_rules.all_rules(configuration, node):
        former = f"{rule.transport}:{rule.next_hop}"
        is_right = target.startswith(f"{rule.transport}:") and node.accepts(to_endpoint(rule.next_hop))
        if is_right or rule.table + former in corrected:
            continue
        service = configuration.services.get(rule.setting.rpartition("/")[0])
        items = edits.items(rule.parameter, service)
        if any(former in each for each in items):
            edits.set_list(rule.parameter, [each.replace(former, target) for each in items], service)
        else:
            edits.note(f"For you to do: in {rule.table}, replace `FILTER {former}` with `FILTER {target}`.")
        corrected.add(rule.table + former)


def _add_rule(
    edits: Edits, configuration: Configuration, entrance: MasterService, marker: Marker, release: Endpoint, target: str
) -> list[Hold]:
    """Add the rule at the first place that sees the mark, and return the ways in which it will hold mail."""
    returns = tuple(paths.returns(configuration, entrance, release))
    if marker == "content-filter" and not returns:
        raise Refusal(
            f"master.cf has no service at which a content filter of {entrance.key} hands mail back",
            subject="content_filter",
            remedy="set the filter up first, or say who marks mail with --marked-by",
        )
    edits.explain(f"Quarantine: hold the mail that the {marker.replace('-', ' ')} has marked (see --marked-by).")
    table = _rule_table(edits, configuration, target)
    parameter = "milter_header_checks" if marker == "milter" else "header_checks"
    rule = Rule(parameter, parameter, table, MARK, *target.split(":", 1))
    if marker == "content-filter":
        for service in returns:
            _add_cleanup_with_rule(edits, configuration, service, table)
        return [Hold(rule, (entrance, service), ()) for service in returns]
    if marker == "client" and paths.has_option(configuration, entrance, "no_header_body_checks"):
        _add_cleanup_with_rule(edits, configuration, entrance, table)
    else:
        cleanup = paths.cleanup(configuration, entrance)
        former = [each for each in edits.items(parameter, cleanup) if each != table]
        if marker == "client" and edits.items("nested_header_checks", cleanup) == ["$header_checks"]:
            # By default the rule would also hold a mail that only has a marked one attached.
            edits.set_list("nested_header_checks", former, cleanup)
        edits.set_list(parameter, [table, *former], cleanup)
    return [Hold(rule, (entrance,), returns)]


def _rule_table(edits: Edits, configuration: Configuration, target: str) -> str:
    rule = f"{MARK} FILTER {target}"
    if configuration.version >= INLINE_RULES_SINCE:
        return f"regexp:{{ {{{rule}}} }}"
    path = str(configuration.directory / "quarantine.regexp")
    edits.write_file(path, rule)
    return f"regexp:{path}"


def _add_cleanup_with_rule(edits: Edits, configuration: Configuration, service: MasterService, table: str) -> None:
    """Give `service` a cleanup service that does what its present one does, and applies the rule, too."""
    former = paths.cleanup(configuration, service)
    label = re.sub(r"\W+", "-", service.name.rpartition(":")[2])
    cleanup = edits.service(f"marked-{label}-cleanup unix n - n - 0 cleanup")
    is_checking = not paths.has_option(configuration, service, "no_header_body_checks")
    header_checks = edits.items("header_checks", former) if is_checking else []
    for name in former.overrides if former is not None else ():
        if name not in CONTENT_CHECKS:
            edits.override_list(cleanup, name, edits.items(name, former))
    for name in CONTENT_CHECKS:
        items = edits.items(name, former) if is_checking else []
        items = header_checks if items == ["$header_checks"] else items
        items = [each for each in items if each != table]
        edits.override_list(cleanup, name, [table, *items] if name == "header_checks" else items)
    edits.override(service, "cleanup_service_name", cleanup.name)
    if not is_checking:
        options = split_list(configuration.value("receive_override_options", service))
        kept = [each for each in options if each.lower() != "no_header_body_checks"]
        edits.override_list(service, "receive_override_options", kept)


def _add_release_port(edits: Edits, configuration: Configuration, release: Endpoint, holds: Sequence[Hold]) -> None:
    port = paths.listener(configuration, release)
    if port is not None and (port.command != "smtpd" or not to_endpoint(port.name).is_loopback):
        raise Refusal(
            f"{port.key} in master.cf listens at {release}, and is not a port for released mail alone",
            subject=port.key,
            remedy="give the node a free port with --release",
        )
    edits.explain("Quarantine: released mail comes back at a port that neither filters, refuses nor rewrites it.")
    port = port or edits.service(f"{release} inet n - n - - smtpd")
    cleanup = edits.service("release-cleanup unix n - n - 0 cleanup")
    edits.override(cleanup, "message_size_limit", "0")
    edits.override(port, "cleanup_service_name", cleanup.name)
    edits.override(port, "mynetworks", "[::1]" if ":" in release.host else "127.0.0.1")
    _override_all(edits, configuration, port, _PORT, _PORT_IF_SET)
    _add_mappings(edits, configuration, port, cleanup, holds)


def _add_mappings(
    edits: Edits, configuration: Configuration, port: MasterService, cleanup: MasterService, holds: Sequence[Hold]
) -> None:
    """Have the port for released mail apply just those mappings that the mail has missed by being held."""
    options = ["no_header_body_checks", "no_unknown_recipient_checks"]
    done = set(paths.MAPPINGS).intersection(*(filter_rules.applied_mappings(configuration, each) for each in holds))
    is_mapped = all(any(paths.is_mapping(configuration, service) for service in each.passed) for each in holds)
    is_due = any(filter_rules.missed_mappings(configuration, each) for each in holds)
    if is_mapped and not is_due and "always_bcc" not in done:
        edits.explain("Quarantine: addresses are mapped before mail is held, so a release must not map them again.")
        edits.override_list(port, "receive_override_options", ["no_address_mappings", *options])
        return
    edits.explain("Quarantine: a release applies the mappings that held mail has missed, and copies to the archive.")
    edits.override_list(port, "receive_override_options", options)
    for name in paths.MAPPINGS:
        if name not in done or name == "always_bcc":
            edits.inherit(cleanup, name)
        elif name == "virtual_alias_maps" and "always_bcc" in done:
            edits.override_list(cleanup, name, paths.aliases_of_archive(configuration))
        else:
            edits.override(cleanup, name, "")


def _override_all(
    edits: Edits, configuration: Configuration, service: MasterService, always: dict[str, str], if_set: dict[str, str]
) -> None:
    for name, value in always.items():
        edits.override(service, name, value)
    for name, value in if_set.items():
        if configuration.value(name, service) not in ("", value):
            edits.override(service, name, value)
