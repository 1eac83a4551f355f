"""Adds the settings that route marked mail to the node, and let released mail continue as if it had not been held.

A site needs three things: an LMTP transport to the node, a FILTER rule that sends marked mail to that transport, and an
SMTP port at which the node hands released mail back. Start with `add_lines`.

The rule is added to the last service that accepts incoming mail, so that held mail has passed all filters and mappings.
If a site's own rule applies before its content filter, released mail passes that filter instead.
"""

import re
from collections.abc import Sequence
from typing import Final

from raftcluster.errors import Refusal
from raftcluster.mail.postconf import MAPPINGS, Configuration, MasterService, split_list
from raftcluster.mail.postfix import filter_rules, paths
from raftcluster.mail.postfix.edits import Edits
from raftcluster.mail.postfix.filter_rules import CONTENT_CHECKS, MARK, RULE, Hold, MailRoute, Rule
from raftcluster.mail.postfix.instances import other_listener
from raftcluster.mail.postfix.syntax import mistakes
from raftcluster.mail.postfix.table_text import read_entries
from raftcluster.mail.postfix.use import RELEASE, Endpoint, Marker, to_endpoint

RECIPIENT_LIMIT: Final = 1000
"""Maximum number of recipients that are held as one message. It is also the number that smtpd accepts by default."""
INLINE_RULES_SINCE: Final = (3, 7)
"""The first Postfix version in which the rules of a regexp table can be written inline in main.cf, without a file."""

_TRANSPORT_OVERRIDES: Final = {"lmtp_line_length_limit": "0", "lmtp_tls_security_level": "none"}
"""Overrides for the transport: wrapping long lines would break signatures, and the node speaks no TLS on this port."""
_TRANSPORT_OVERRIDES_IF_SET: Final = {
    "lmtp_tls_wrappermode": "no",
    "lmtp_tls_policy_maps": "",
    "lmtp_sasl_auth_enable": "no",
    "lmtp_generic_maps": "",
    "lmtp_header_checks": "",
    "lmtp_mime_header_checks": "",
    "lmtp_nested_header_checks": "",
    "lmtp_body_checks": "",
}
"""Overrides for LMTP settings that are meant for a mailbox server. Applied only if the site has these settings."""
_RELEASE_PORT_OVERRIDES: Final = {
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
"""Overrides for the release port.

Released mail was already accepted once, so the port must neither reject nor change it. Only this host may use the port.
"""
_RELEASE_PORT_OVERRIDES_IF_SET: Final = {
    "smtpd_proxy_filter": "",
    "smtpd_milter_maps": "",
    "smtpd_data_restrictions": "",
    "smtpd_end_of_data_restrictions": "",
    "smtpd_upstream_proxy_protocol": "",
    "smtpd_tls_wrappermode": "no",
    "smtpd_tls_req_ccert": "no",
    "smtpd_sasl_auth_enable": "no",  # smtpd exits if the site allows no mechanism without TLS.
    "smtpd_reject_unlisted_sender": "no",
}
"""Overrides for settings that could keep the node from releasing mail. Applied only if the site has these settings."""
_MARK_HEADER: Final = re.compile(r"x-spam(?!-(?!flag))", re.IGNORECASE)
"""Matches X-Spam and X-Spam-Flag in a rule's pattern, but not other names with a hyphen, such as X-Spam-Level."""
_DECIDING_ACTION: Final = re.compile(r"reject|discard|redirect|hold", re.IGNORECASE)
"""Matches the header_checks(5) actions that override normal delivery of a message."""


def add_lines(
    edits: Edits, configuration: Configuration, node: Endpoint, release: Endpoint, marked_by: Marker | None
) -> None:
    """Add the transport to `node`, the rule for marked mail, and the port `release` if it is a loopback address.

    Raises `Refusal` if they cannot be added safely, for example because the site has a typo, a conflicting rule or no
    place for the rule, or uses that port for something else.
    """
    entrances = paths.required_entrances(configuration)
    for entrance in entrances:
        for mistake in mistakes(configuration, entrance):
            if mistake.is_certain:
                raise mistake.to_refusal()
    if other_instance := other_listener(configuration, release):
        raise Refusal(
            f"the instance in {other_instance} listens at {release}, and a node releases mail through one instance",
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
        if route.effective_holds:
            holds += route.effective_holds  # The site has a working rule, so it gets no second one.
        else:
            holds += _add_rule(edits, configuration, route, target)
        if any(hold.missed for hold in route.effective_holds):
            _keep_from_holding_again(edits, configuration, route, node)
    if release.is_loopback:
        _add_release_port(edits, configuration, release, holds)
    else:
        edits.note(f"Released mail goes to {release}, which is not a loopback address: set that server up by hand.")


def _add_transport(edits: Edits, configuration: Configuration, name: str) -> None:
    """Add the LMTP client with which Postfix delivers marked mail to the node."""
    edits.explain("Quarantine: a transport of its own leads to the node, so that the service lmtp stays as it is.")
    transport = edits.service(f"{name} unix - - n - - lmtp")
    _override_all(edits, configuration, transport, _TRANSPORT_OVERRIDES, _TRANSPORT_OVERRIDES_IF_SET)
    edits.set(f"{name}_destination_recipient_limit", str(RECIPIENT_LIMIT))


def _correct_rules(edits: Edits, configuration: Configuration, node: Endpoint, target: str) -> None:
    """Point the site's existing quarantine rules at `target`, for example if they name the stock `lmtp` service.

    For a rule in a file, this only adds a comment that asks the administrator to edit it.
    """
    edits.explain("Quarantine: the present rules use that transport.")
    corrected: set[str] = set()
    for rule in filter_rules.all_rules(configuration, node):
        is_right = target.startswith(f"{rule.transport}:") and node.accepts(to_endpoint(rule.next_hop))
        table_and_target = rule.table + rule.target
        if is_right or table_and_target in corrected:
            continue
        corrected.add(table_and_target)
        # The look-ahead keeps the pattern from matching the beginning of a longer address or port.
        action = re.compile(rf"(?i:FILTER)\s+{re.escape(rule.target)}(?![\w.:])")
        settings = [setting for setting, _ in configuration.settings() if action.search(edits.written(setting))]
        for setting in settings:
            edits.set(setting, action.sub(f"FILTER {target}", edits.written(setting)))
        if not settings:
            # No setting contains the rule, for example because it is in a file. The commands never edit the site's
            # files.
            edits.note(f"For you to do: in {rule.table}, replace `FILTER {rule.target}` with `FILTER {target}`.")


def _add_rule(edits: Edits, configuration: Configuration, route: MailRoute, target: str) -> list[Hold]:
    """Add the rule at the end of a route, and return a `Hold` for each service at which it will apply."""
    _check_place_for_rule(configuration, route, target)
    entrance = route.entrance
    last_services = route.returns or (entrance,)
    edits.note(f"Quarantine: hold the mail that the {route.marker.replace('-', ' ')} has marked (see --marked-by).")
    edits.explain(f"Your own users' mail is held, too, if it is marked and passes {paths.names(last_services)}.")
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
    for service in last_services:
        parameters = _parameters_for_rule(configuration, route, service)
        cleanup = _own_cleanup(edits, configuration, service)
        for parameter in parameters:
            _apply_rule(edits, configuration, service, cleanup, parameter)
        transport, _, next_hop = target.partition(":")
        rule = Rule(parameters[0], parameters[0], table, MARK, transport, next_hop, matches_all=False)
        if service == entrance:
            holds.append(Hold(rule, passed=(entrance,), missed=route.filters))
        else:
            holds.append(Hold(rule, passed=(entrance, service), missed=()))
    return holds


def _check_place_for_rule(configuration: Configuration, route: MailRoute, target: str) -> None:
    """Raise `Refusal` if the route has no service at which the rule sees all marked mail after its filters."""
    entrance = route.entrance
    is_proxied = bool(configuration.value("smtpd_proxy_filter", entrance))
    if not route.returns and (route.marker == "content-filter" or is_proxied):
        # Decline a site where the rule must apply after the filter, but the reinjection point is unknown.
        raise Refusal(
            f"master.cf has no service at which a content filter of {entrance.key} hands mail back",
            subject="content_filter",
            remedy="set the filter up first, or specify what marks mail with --marked-by",
        )
    if route.filters and not route.is_all_filtered and route.marker != "content-filter":
        # Decline a site where some marked mail goes through the filter and some bypasses it. A rule after the filter
        # would miss some of it, and one before the filter would override the table's FILTER action.
        raise Refusal(
            f"a table sends only some mail from {entrance.key} to {route.filters[0]}, which held mail would miss",
            subject="content_filter",
            remedy=f"set content_filter for all mail, or add `{MARK} FILTER {target}` by hand",
        )


def _parameters_for_rule(configuration: Configuration, route: MailRoute, service: MasterService) -> list[str]:
    """Return the parameters that must contain the rule for it to see the mark at this service.

    `header_checks` sees the headers that a mail arrives with, and `milter_header_checks` those that milters add.
    """
    if route.marker != "milter":
        return ["header_checks"]
    if service == route.entrance:
        return ["milter_header_checks"]
    if paths.marking_milters(configuration, service):
        return ["header_checks", "milter_header_checks"]  # The milter may run at the entrance, or only here.
    return ["header_checks"]


def _withdraw_rule(edits: Edits, cleanup: MasterService | None) -> None:
    """Remove the rule from the entrance's cleanup service, if it is left over from before the site had a filter."""
    if cleanup is None:
        return
    for name in cleanup.overrides:
        if edits.written(f"{cleanup.key}/{name}") == f"${RULE}":
            edits.override(cleanup, name, "")


def _check_no_conflicting_rule(configuration: Configuration, cleanup: MasterService | None, parameter: str) -> None:
    """Raise `Refusal` if the site already has a rule that decides the fate of marked mail.

    Postfix applies only the first rule that matches a header.
    """
    for table in split_list(configuration.value(parameter, cleanup)):
        for key, action in read_entries(table) or ():
            if _MARK_HEADER.search(key) and _DECIDING_ACTION.match(action):
                setting = configuration.setting(parameter, cleanup)
                problem = f"{setting} has the rule `{key} {action}`, which the quarantine's rule would overrule"
                raise Refusal(problem, subject=setting, remedy="remove that rule, and run this again")


def _rule_table(edits: Edits, configuration: Configuration, target: str) -> str:
    """Return a table with the rule for marked mail. For an older Postfix, add the command that writes its file."""
    rule = f"{MARK} FILTER {target}"
    if configuration.version >= INLINE_RULES_SINCE:
        return f"regexp:{{ {{{rule}}} }}"
    path = str(configuration.directory / "quarantine.regexp")
    edits.write_file(path, rule)
    return f"regexp:{path}"


def _own_cleanup(edits: Edits, configuration: Configuration, service: MasterService) -> MasterService:
    """Give `service` a dedicated cleanup service that behaves like its current one.

    Header checks are applied by cleanup(8), so this is the only way to restrict a rule to the mail of one service.
    """
    former_cleanup = paths.cleanup(configuration, service)
    label = re.sub(r"\W+", "-", service.name.removeprefix("127.0.0.1:")).strip("-")
    is_chrooted = former_cleanup is not None and former_cleanup.is_chrooted
    chroot = "y" if is_chrooted else "n"  # The paths of sockets depend on it.
    cleanup = edits.service(f"marked-{label}-cleanup unix n - {chroot} - 0 cleanup")
    if former_cleanup is not None:
        for name in former_cleanup.overrides:
            edits.override(cleanup, name, edits.written(configuration.setting(name, former_cleanup)))
    edits.override(service, "cleanup_service_name", cleanup.name)
    return cleanup


def _apply_rule(
    edits: Edits, configuration: Configuration, service: MasterService, cleanup: MasterService, parameter: str
) -> None:
    """Make `cleanup`, which serves only `service`, apply the rule in `parameter`, and otherwise behave as before."""
    if parameter == "header_checks" and paths.has_option(configuration, service, "no_header_body_checks"):
        _apply_only_rule(edits, configuration, service, cleanup)
        return

    former_cleanup = paths.cleanup(configuration, service)
    _check_no_conflicting_rule(configuration, former_cleanup, parameter)

    def setting_of(name: str) -> str:
        """Return the setting from which `cleanup` gets the parameter `name`.

        `cleanup` has copies of the overrides of `former_cleanup`.
        """
        if former_cleanup is not None and name in former_cleanup.overrides:
            return f"{cleanup.key}/{name}"
        return name

    # The list gets a variable that only this service fills. A copy of the list would miss its later changes.
    variable = f"raftcluster_{parameter}"
    setting = setting_of(parameter)
    if parameter == "header_checks" and edits.written(setting_of("nested_header_checks")) == "$header_checks":
        # Postfix applies header_checks to attached messages, too. A marked attachment must not cause its mail to be
        # held.
        site_tables = [table for table in split_list(edits.written(setting)) if table != f"${variable}"]
        edits.override(cleanup, "nested_header_checks", ",".join(site_tables))
    edits.set(variable, "")
    if f"${variable}" not in edits.written(setting):
        edits.insert(setting, 0, f"${variable}")
    edits.override(cleanup, variable, f"${RULE}")


def _apply_only_rule(
    edits: Edits, configuration: Configuration, service: MasterService, cleanup: MasterService
) -> None:
    """Apply the rule at a service that has the option `no_header_body_checks`, which would disable the rule.

    The option is removed. The site's own header and body checks still must not run a second time, so they are disabled
    in `cleanup`.
    """
    for name in CONTENT_CHECKS:
        edits.override(cleanup, name, f"${RULE}" if name == "header_checks" else "")
    options = split_list(configuration.value("receive_override_options", service))
    other_options = [option for option in options if option.lower() != "no_header_body_checks"]
    edits.override(service, "receive_override_options", ",".join(other_options))


def _keep_from_holding_again(edits: Edits, configuration: Configuration, route: MailRoute, node: Endpoint) -> None:
    """Keep released mail from being held again when it comes back from the content filter.

    The tables that hold mail are removed from `milter_header_checks` at the services where the filter reinjects mail.
    """
    edits.explain("Quarantine: released mail passes the content filter, and must not be held again after it.")
    for service in route.returns:
        rules = filter_rules.acting_rules(configuration, service, node)
        holding_tables = {rule.table for rule in rules if rule.parameter == "milter_header_checks"}
        if not holding_tables:
            continue
        former_cleanup = paths.cleanup(configuration, service)
        tables = configuration.items_to_copy("milter_header_checks", former_cleanup)
        other_tables = [table for table in tables if configuration.expand(table, former_cleanup) not in holding_tables]
        cleanup = _own_cleanup(edits, configuration, service)
        edits.override(cleanup, "milter_header_checks", ",".join(other_tables))


def _missed_filter(configuration: Configuration, holds: Sequence[Hold]) -> str:
    """Return the content filter that all held mail has skipped, or "" if no held mail skips one.

    Raises `Refusal` if only some mail skips a filter, or if mail skips anything but that one `content_filter`.
    """
    early_hold = next((hold for hold in holds if hold.missed), None)
    if early_hold is None:
        return ""
    entrance = early_hold.passed[0]
    missed_filter = configuration.value("content_filter", entrance)
    if any(hold.missed != (missed_filter,) for hold in holds):
        # Decline a site where some held mail has skipped a different filter, or none. All of it is released through one
        # port, which has one content_filter.
        raise Refusal(
            f"a rule in {early_hold.rule.setting} holds mail before {early_hold.missed[0]}, "
            "and one port cannot give each released mail the filter that it has missed",
            subject=early_hold.rule.setting,
            remedy="hold mail only where the filter hands it back: remove that rule, and run this again",
        )
    return missed_filter


def _add_release_port(edits: Edits, configuration: Configuration, release: Endpoint, holds: Sequence[Hold]) -> None:
    """Add the SMTP server at `release`, which applies only the processing that mail skipped by being held."""
    port = paths.listener(configuration, release)
    if port is not None and not _is_for_released_mail(configuration, port):
        # Decline a site that uses the port for other mail, which would lose its checks to the overrides below.
        raise Refusal(
            f"{port.key} in master.cf listens at {release}, and is not a port for released mail alone",
            subject=port.key,
            remedy="give the node a free port with --release, or remove that entry if it has no other use",
        )
    edits.explain("Quarantine: released mail comes back at a port that repeats nothing and refuses nothing.")
    if port is None:
        port = edits.service(f"{release} inet n - n - - smtpd")
    # A held mail has gained headers, and may exceed the site's limit now. Both smtpd and cleanup enforce that limit.
    cleanup = edits.service("release-cleanup unix n - n - 0 cleanup")
    edits.override(cleanup, "message_size_limit", "0")
    edits.override(port, "cleanup_service_name", cleanup.name)
    edits.override(port, "mynetworks", "[::1]" if ":" in release.host else "127.0.0.1")
    edits.override(port, "content_filter", _missed_filter(configuration, holds))
    _override_all(edits, configuration, port, _RELEASE_PORT_OVERRIDES, _RELEASE_PORT_OVERRIDES_IF_SET)
    _add_mappings(edits, configuration, port, cleanup, holds)


def _is_for_released_mail(configuration: Configuration, port: MasterService) -> bool:
    """Return True if this port seems to serve only released mail, and not, for example, a filter's reinjection."""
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
    """Turn off address mappings on the release port, so that they are not applied to a mail twice.

    The exception is `always_bcc`. If all held mail has already been through it, it stays on, so that the archive also
    gets a copy of each released mail.
    """
    options = "no_header_body_checks,no_unknown_recipient_checks"
    # If always_bcc acts before a mail is held, the archive is just one more held recipient. It would lack the mail that
    # is released to a user, unless the release makes a new copy.
    if not all("always_bcc" in filter_rules.applied_mappings(configuration, hold.passed) for hold in holds):
        edits.explain("Quarantine: held mail misses no mapping of addresses, so a release must not map them again.")
        edits.override(port, "receive_override_options", f"no_address_mappings,{options}")
        return
    edits.explain("Quarantine: a release copies to the archive, and maps no other address.")
    edits.override(port, "receive_override_options", options)
    for name in MAPPINGS:
        if name == "always_bcc":
            edits.inherit(cleanup, name)
        elif name == "virtual_alias_maps":
            # The archive's address may be an alias itself, and is the only one that still has to be expanded.
            aliases = paths.aliases_of_archive(configuration, configuration.items_to_copy(name))
            edits.override(cleanup, name, ",".join(aliases))
        else:
            edits.override(cleanup, name, "")


def _override_all(
    edits: Edits, configuration: Configuration, service: MasterService, always: dict[str, str], if_set: dict[str, str]
) -> None:
    """Apply the overrides in `always` and `if_set` to the service.

    An override in `if_set` is skipped if the parameter is empty or already has the override's value.
    """
    for name, value in always.items():
        edits.override(service, name, value)
    for name, value in if_set.items():
        if configuration.value(name, service) not in ("", value):
            edits.override(service, name, value)
