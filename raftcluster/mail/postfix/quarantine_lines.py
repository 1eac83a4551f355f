"""The lines that lead marked mail to the node, and released mail on as if it had never been held.

The rule goes to the last service that takes incoming mail, so that held mail has passed all filters and mappings. If a
site's own rule acts before its content filter, released mail passes that filter instead.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final

from raftcluster.errors import Refusal
from raftcluster.mail.postconf import MAPPINGS, Configuration, MasterService, split_list
from raftcluster.mail.postfix import filter_rules, paths
from raftcluster.mail.postfix.edits import Edits
from raftcluster.mail.postfix.filter_rules import CONTENT_CHECKS, MARK, Hold, MailRoute, Rule
from raftcluster.mail.postfix.instances import other_listener
from raftcluster.mail.postfix.syntax import mistakes
from raftcluster.mail.postfix.table_text import read_entries
from raftcluster.mail.postfix.use import RELEASE, Endpoint, Marker, to_endpoint

RECIPIENTS: Final = 1000
"""This many recipients of a mail are held as one message. It is also the number that smtpd accepts by default."""
INLINE_RULES_SINCE: Final = (3, 7)
RULE: Final = "raftcluster_hold_marked"
"""This parameter of main.cf has the table with the rule."""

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
    "smtpd_sasl_auth_enable": "no",  # smtpd ends if the site allows no mechanism without TLS.
    "smtpd_reject_unlisted_sender": "no",
}


def add_lines(
    edits: Edits, configuration: Configuration, node: Endpoint, release: Endpoint, marked_by: Marker | None
) -> None:
    """Add the transport to `node`, the rule for marked mail, and the port `release`.

    Raises `Refusal` if the site has no place for the rule, or uses that port for something else.
    """
    entrances = paths.required_entrances(configuration)
    for mistake in (each for entrance in entrances for each in mistakes(configuration, entrance) if each.is_certain):
        raise mistake.to_refusal()
    if other := other_listener(configuration, release):
        raise Refusal(
            f"the instance in {other} listens at {release}, and a node releases mail through one instance",
            subject="multi_instance_directories",
            remedy="hold mail at only one of them, and give --quarantine none for the other",
        )
    transport = filter_rules.transport_name(configuration)
    target = f"{transport}:inet:{node}"
    _add_transport(edits, configuration, transport)
    _correct_rules(edits, configuration, node, target)
    holds: list[Hold] = []
    for entrance in entrances:
        route = filter_rules.route(configuration, entrance, node, release, marked_by)
        holds += route.effective_holds or _add_rule(edits, configuration, route, target)
        if any(each.missed for each in route.effective_holds):
            _keep_from_holding_again(edits, configuration, route, node)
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
        former = rule.target
        is_right = target.startswith(f"{rule.transport}:") and node.accepts(to_endpoint(rule.next_hop))
        if is_right or rule.table + former in corrected:
            continue
        action = re.compile(rf"(?i:FILTER)\s+{re.escape(former)}(?![\w.:])")
        if settings := [name for name, _ in configuration.settings() if action.search(edits.written(name))]:
            for setting in settings:
                edits.set(setting, action.sub(f"FILTER {target}", edits.written(setting)))
        else:
            edits.note(f"For you to do: in {rule.table}, replace `FILTER {former}` with `FILTER {target}`.")
        corrected.add(rule.table + former)


def _add_rule(edits: Edits, configuration: Configuration, route: MailRoute, target: str) -> list[Hold]:
    """Add the rule at the end of a route, and return the ways in which it will hold mail."""
    entrance = route.entrance
    is_proxied = bool(configuration.value("smtpd_proxy_filter", entrance))
    if not route.returns and (route.marker == "content-filter" or is_proxied):
        raise Refusal(
            f"master.cf has no service at which a content filter of {entrance.key} hands mail back",
            subject="content_filter",
            remedy="set the filter up first, or say who marks mail with --marked-by",
        )
    if route.filters and not route.is_all_filtered and route.marker != "content-filter":
        raise Refusal(
            f"a table sends only some mail from {entrance.key} to {route.filters[0]}, which held mail would miss",
            subject="content_filter",
            remedy=f"set content_filter for all mail, or add `{MARK} FILTER {target}` by hand",
        )
    places = route.returns or (entrance,)
    edits.note(f"Quarantine: hold the mail that the {route.marker.replace('-', ' ')} has marked (see --marked-by).")
    edits.explain(f"Your own users' mail is held, too, if it is marked and passes {paths.names(places)}.")
    table = _rule_table(edits, configuration, target)
    edits.set(RULE, table)
    if route.returns:
        _withdraw_rule(edits, paths.cleanup(configuration, entrance))
    if any(service.command == "smtpd" for service in route.returns):
        edits.remark(
            "After `postfix reload`, restart the content filter, such as amavis. "
            "Marked mail is not held while it comes back over a connection that the filter has kept open."
        )
    holds = []
    for service in places:
        parameters = ["header_checks"]
        if route.marker == "milter" and service == entrance:
            parameters = ["milter_header_checks"]
        elif route.marker == "milter" and paths.marking_milters(configuration, service):
            parameters.append("milter_header_checks")
        cleanup = _own_cleanup(edits, configuration, service)
        for parameter in parameters:
            _apply_rule(edits, configuration, service, cleanup, parameter)
        transport, _, next_hop = target.partition(":")
        rule = Rule(parameters[0], parameters[0], table, MARK, transport, next_hop, matches_all=False)
        holds.append(
            Hold(rule, (entrance,), route.filters) if service == entrance else Hold(rule, (entrance, service), ())
        )
    return holds


def _withdraw_rule(edits: Edits, cleanup: MasterService | None) -> None:
    """Take the rule away from the entrance, which has it from the time before the site had a content filter."""
    if cleanup is not None:
        for name in cleanup.overrides:
            if edits.written(f"{cleanup.key}/{name}") == f"${RULE}":
                edits.override(cleanup, name, "")


def _check_no_rival_rule(configuration: Configuration, cleanup: MasterService | None, parameter: str) -> None:
    """Raise `Refusal` if the site decides about marked mail already. Only the first rule that matches a header acts."""
    for table in split_list(configuration.value(parameter, cleanup)):
        for key, action in read_entries(table) or ():
            if re.search(r"(?i)x-spam(?!-(?!flag))", key) and re.match(r"(?i)reject|discard|redirect|hold", action):
                setting = configuration.setting(parameter, cleanup)
                problem = f"{setting} has the rule `{key} {action}`, which the quarantine's rule would overrule"
                raise Refusal(problem, subject=setting, remedy="take that rule out, and run this again")


def _rule_table(edits: Edits, configuration: Configuration, target: str) -> str:
    rule = f"{MARK} FILTER {target}"
    if configuration.version >= INLINE_RULES_SINCE:
        return f"regexp:{{ {{{rule}}} }}"
    path = str(configuration.directory / "quarantine.regexp")
    edits.write_file(path, rule)
    return f"regexp:{path}"


def _own_cleanup(edits: Edits, configuration: Configuration, service: MasterService) -> MasterService:
    """Give `service` a cleanup service that does what its present one does, and that no other service uses."""
    former = paths.cleanup(configuration, service)
    label = re.sub(r"\W+", "-", service.name.removeprefix("127.0.0.1:")).strip("-")
    chroot = "y" if former is not None and former.is_chrooted else "n"  # The paths of sockets depend on it.
    cleanup = edits.service(f"marked-{label}-cleanup unix n - {chroot} - 0 cleanup")
    for name in former.overrides if former is not None else ():
        edits.override(cleanup, name, edits.written(configuration.setting(name, former)))
    edits.override(service, "cleanup_service_name", cleanup.name)
    return cleanup


def _apply_rule(
    edits: Edits, configuration: Configuration, service: MasterService, cleanup: MasterService, parameter: str
) -> None:
    """Have the own cleanup service of `service` apply the rule in this parameter, and all else as before."""
    if parameter == "header_checks" and paths.has_option(configuration, service, "no_header_body_checks"):
        for name in CONTENT_CHECKS:
            edits.override(cleanup, name, f"${RULE}" if name == parameter else "")
        options = split_list(configuration.value("receive_override_options", service))
        kept = [each for each in options if each.lower() != "no_header_body_checks"]
        edits.override(service, "receive_override_options", ",".join(kept))
        return

    former = paths.cleanup(configuration, service)
    _check_no_rival_rule(configuration, former, parameter)

    def setting(name: str) -> str:
        return f"{cleanup.key}/{name}" if former is not None and name in former.overrides else name

    # The list gets a variable that only this service fills. A copy of the list would miss its later changes.
    variable = f"raftcluster_{parameter}"
    tables = [each for each in split_list(edits.written(setting(parameter))) if each != f"${variable}"]
    if parameter == "header_checks" and edits.written(setting("nested_header_checks")) == "$header_checks":
        # Postfix applies header_checks to attached messages, too. A marked attachment must not hold its mail.
        edits.override(cleanup, "nested_header_checks", ",".join(tables))
    edits.set(variable, "")
    if f"${variable}" not in edits.written(setting(parameter)):
        edits.insert(setting(parameter), 0, f"${variable}")
    edits.override(cleanup, variable, f"${RULE}")


def _keep_from_holding_again(edits: Edits, configuration: Configuration, route: MailRoute, node: Endpoint) -> None:
    """Take the entrance's rule for a milter's mark away from the services at which released mail will come back."""
    edits.explain("Quarantine: released mail passes the content filter, and must not be held again after it.")
    for service in route.returns:
        rules = filter_rules.acting_rules(configuration, service, node)
        if tables := {each.table for each in rules if each.parameter == "milter_header_checks"}:
            cleanup = paths.cleanup(configuration, service)
            present = configuration.items_to_copy("milter_header_checks", cleanup)
            kept = ",".join(each for each in present if configuration.expand(each, cleanup) not in tables)
            edits.override(_own_cleanup(edits, configuration, service), "milter_header_checks", kept)


def _missed_filter(configuration: Configuration, holds: Sequence[Hold]) -> str:
    """Return the content filter that all held mail has missed, or an empty text. Raises `Refusal` if that varies."""
    early = [each for each in holds if each.missed]
    if not early:
        return ""
    missed = configuration.value("content_filter", early[0].passed[0])
    if any(each.missed != (missed,) for each in holds):
        raise Refusal(
            f"a rule in {early[0].rule.setting} holds mail before {early[0].missed[0]}, "
            "and one port cannot give each released mail the filter that it has missed",
            subject=early[0].rule.setting,
            remedy="hold mail only where the filter hands it back: take that rule out, and run this again",
        )
    return missed


def _add_release_port(edits: Edits, configuration: Configuration, release: Endpoint, holds: Sequence[Hold]) -> None:
    port = paths.listener(configuration, release)
    if port is not None and not _is_for_released_mail(configuration, port):
        raise Refusal(
            f"{port.key} in master.cf listens at {release}, and is not a port for released mail alone",
            subject=port.key,
            remedy="give the node a free port with --release, or take that entry out if it has no other use",
        )
    edits.explain("Quarantine: released mail comes back at a port that repeats nothing and refuses nothing.")
    port = port or edits.service(f"{release} inet n - n - - smtpd")
    cleanup = edits.service("release-cleanup unix n - n - 0 cleanup")
    edits.override(cleanup, "message_size_limit", "0")
    edits.override(port, "cleanup_service_name", cleanup.name)
    edits.override(port, "mynetworks", "[::1]" if ":" in release.host else "127.0.0.1")
    edits.override(port, "content_filter", _missed_filter(configuration, holds))
    _override_all(edits, configuration, port, _PORT, _PORT_IF_SET)
    _add_mappings(edits, configuration, port, cleanup, holds)


def _is_for_released_mail(configuration: Configuration, port: MasterService) -> bool:
    """Return False for a port that may have another use, such as the one at which a filter hands mail back."""
    address = to_endpoint(port.name)
    has_own_cleanup = configuration.value("cleanup_service_name", port) == "release-cleanup"
    return (
        port.command == "smtpd"
        and address.is_loopback
        and (has_own_cleanup or address.port == to_endpoint(RELEASE).port)
    )


def _add_mappings(
    edits: Edits, configuration: Configuration, port: MasterService, cleanup: MasterService, holds: Sequence[Hold]
) -> None:
    """Have the port for released mail repeat no mapping, except for the copy to the archive."""
    options = "no_header_body_checks,no_unknown_recipient_checks"
    if not all("always_bcc" in filter_rules.applied_mappings(configuration, each.passed) for each in holds):
        edits.explain("Quarantine: held mail misses no mapping of addresses, so a release must not map them again.")
        edits.override(port, "receive_override_options", f"no_address_mappings,{options}")
        return
    edits.explain("Quarantine: a release copies to the archive, and maps no other address.")
    edits.override(port, "receive_override_options", options)
    for name in MAPPINGS:
        if name == "always_bcc":
            edits.inherit(cleanup, name)
        elif name == "virtual_alias_maps":
            aliases = paths.aliases_of_archive(configuration, configuration.items_to_copy(name))
            edits.override(cleanup, name, ",".join(aliases))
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
