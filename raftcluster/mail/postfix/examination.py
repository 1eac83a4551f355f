"""The `postfix check` command, which adds probes of the live host to the node's own check of the configuration.

It also reports what it observed, and what it could not assess. Start with `examine`.
"""

import difflib
import os
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, Literal

from raftcluster.internal.concurrency.threads import ThreadPool
from raftcluster.mail.files.usage import INDEX_ENDINGS, find_uses
from raftcluster.mail.postconf import Configuration, Finding, MasterService, is_missing, look_up, read_configuration
from raftcluster.mail.postfix import (
    filter_rules,
    outgoing_check,
    paths,
    policy_services,
    probes,
    relaying,
    unserved,
)
from raftcluster.mail.postfix.api import findings_in, first_feature, in_order
from raftcluster.mail.postfix.greylisting_lines import REJECT_UNLISTED, should_refuse_unlisted
from raftcluster.mail.postfix.instances import other_instances
from raftcluster.mail.postfix.restrictions import Restriction, lists_at_rcpt, restrictions
from raftcluster.mail.postfix.table_text import FILE_TABLE_TYPES, read_entries
from raftcluster.mail.postfix.use import RUN_LINES, PostfixUse, ip_version_fault, to_endpoint

_SAMPLE_MARKS: Final = ("X-Spam: Yes", "X-Spam-Flag: YES")
"""Sample headers on which a rule for marked mail is tested."""
_MIN_PATTERN_SIMILARITY: Final = 0.85
"""Similarity to `filter_rules.MARK` above which a rule's pattern is assumed to be a copy of it."""
_MIN_NAME_SIMILARITY: Final = 0.9
"""Similarity to a known parameter at which an unknown parameter is considered a typo."""
_DEEP_TEST_PARAMETERS: Final = (
    "postscreen_bare_newline_enable",
    "postscreen_non_smtp_command_enable",
    "postscreen_pipelining_enable",
)
_SEE_LOG_REMEDY: Final = "Look for `fatal` and `warning` in Postfix's log."


@dataclass(slots=True)
class Examination:
    """The result of `postfix check`.

    `seen` lists its observations, and `unjudged` what it could not assess, both as whole sentences.
    """

    findings: list[Finding]
    seen: list[str] = field(default_factory=list)
    unjudged: list[str] = field(default_factory=list)


def examine(use: PostfixUse, directory: str | os.PathLike[str] | None = None) -> Examination | None:
    """Check this host's Postfix, or return None if it has none. Raises `Refusal` if its files cannot be read."""
    configuration = read_configuration(directory)
    if configuration is None:
        return None
    return _Examiner(configuration, use).run()


class _Examiner:
    """Collects the findings of one check, its observations, and what it could not assess."""

    def __init__(self, configuration: Configuration, use: PostfixUse) -> None:
        self._configuration = configuration
        self._use = use
        self._findings = findings_in(configuration, use)
        if use.has_no_quarantine and use.quarantine is None:
            self._findings += unserved.check_quarantine(configuration)
        self._seen: list[str] = []
        self._unjudged: list[str] = []

    def run(self) -> Examination:
        configuration = self._configuration
        use = self._use
        entrances = paths.entrances(configuration)
        if entrances:
            self._seen.append(f"Mail from other sites is assumed to arrive at {paths.names(entrances)}.")
        elif use.policy or use.quarantine:
            problem = "Postfix has no SMTP server for mail from other sites."
            self._add_finding("warning", "master.cf", problem, "Enable the service `smtp inet`.")
        for port in paths.smtp_ports(configuration):
            is_for_own_mail = paths.is_for_submission(port) or to_endpoint(port.name).is_loopback
            if port.command == "smtpd" and port not in entrances and not is_for_own_mail:
                self._unjudged.append(f"If other sites send mail to {port.key}, it needs the same lines by hand.")
        for entrance in entrances:
            if use.policy is not None:
                self._describe_greylisting(entrance, use.policy)
                self._describe_unknown_recipients(entrance, use.policy)
            if use.quarantine is not None:
                self._describe_holding(entrance, use.quarantine)
        if use.policy is not None:
            self._describe_deep_tests()
            self._describe_correspondents(use.policy)
            self._unjudged += outgoing_check.remarks(configuration, use.policy)
        if use.files is not None:
            names = sorted({file_use.name for file_use in find_uses(configuration, Path(use.files))})
            self._seen.append(f"Of the files in {use.files}, Postfix names {', '.join(names) or 'none'}.")
        self._check_access_tables()
        self._check_parameter_names()
        for directory in other_instances(configuration):
            self._unjudged.append(f"The instance in {directory} needs a check of its own.")
        if self._greet_ports():
            self._greet_policy_services()
        # Servers that share a list produce the same sentences, so deduplicate them.
        seen = list(dict.fromkeys(self._seen))
        unjudged = list(dict.fromkeys(self._unjudged))
        return Examination(in_order(self._findings), seen, unjudged)

    def _add_finding(self, level: Literal["error", "warning"], setting: str, problem: str, remedy: str) -> None:
        self._findings.append(Finding(level, first_feature(self._use), setting, problem, remedy))

    # These methods read the configuration.

    def _describe_greylisting(self, entrance: MasterService, policy: str) -> None:
        """Record where the entrance queries the policy server, and which mail may never get that far."""
        for *before, last in policy_services.ways_to_greylist(self._configuration, entrance, policy):
            if last.table:
                self._unjudged.append(f"The table {last.table} chooses which mail is greylisted.")
            else:
                self._seen.append(f"{entrance.key} asks the policy server in {last.setting}.")
            for restriction in before:
                if relaying.may_accept_every_mailbox(self._configuration, restriction):
                    self._unjudged.append(
                        f"Mail that `{restriction}` accepts is not greylisted, and that may be all mail."
                    )
                elif restriction.argument and relaying.may_permit(restriction):
                    self._unjudged.append(f"Mail that `{restriction}` accepts is not greylisted.")
            if not self._configuration.is_on("smtpd_peername_lookup", entrance):
                self._seen.append(
                    "With smtpd_peername_lookup = no, clients have no names, so large providers are delayed too, "
                    "and list entries for names match nothing."
                )
        for asked in policy_services.other_services(self._configuration, entrance, policy):
            self._unjudged.append(f"If the policy service {asked} greylists, too, senders wait twice.")
        for milter in paths.greylisting_milters(self._configuration, entrance):
            self._unjudged.append(f"If the milter {milter} greylists, too, senders wait twice.")

    def _describe_unknown_recipients(self, entrance: MasterService, policy: str) -> None:
        """Record if mail to an unknown recipient is greylisted before Postfix refuses it."""
        configuration = self._configuration
        for name in lists_at_rcpt(configuration, entrance):
            items = restrictions(configuration, entrance, name)
            for at, item in enumerate(items):
                if policy_services.is_greylisting(configuration, item, policy) and should_refuse_unlisted(
                    configuration, entrance, name, items[:at], items[at + 1 :]
                ):
                    self._seen.append(
                        "Mail to an unknown recipient is deferred with 450 before it is refused. "
                        f"To refuse it at once, put {REJECT_UNLISTED} before the policy check in {item.setting}."
                    )

    def _describe_deep_tests(self) -> None:
        """Record postscreen's after-greeting tests, which force even a good client to reconnect."""
        for port in paths.smtp_ports(self._configuration):
            tests = [name for name in _DEEP_TEST_PARAMETERS if self._configuration.is_on(name, port)]
            if port.command == "postscreen" and tests:
                self._seen.append(
                    f"postscreen's deep tests ({', '.join(tests)}) turn a new client away once, "
                    "so greylisting delays it a second time."
                )

    def _describe_correspondents(self, policy: str) -> None:
        """Record a remark if no SMTP server reports outgoing mail, from which the node learns correspondents."""
        servers = paths.servers(self._configuration)
        if not any(policy_services.reports_outgoing(self._configuration, server, policy) for server in servers):
            self._seen.append(
                "Postfix reports no outgoing mail to the node. So no correspondents are learned, and replies to your "
                "users wait, unless you run `raftcluster greylist learn`."
            )

    def _describe_holding(self, entrance: MasterService, quarantine: str) -> None:
        """Record which filter is assumed to mark spam at this entrance, and which rules hold the marked mail."""
        node = to_endpoint(quarantine)
        release = to_endpoint(self._use.release)
        route = filter_rules.route(self._configuration, entrance, node, release, self._use.marked_by)
        self._unjudged.append(
            f"No marked mail was sent. At {entrance.key}, the {route.marker.replace('-', ' ')} is assumed to mark it."
        )
        for hold in route.effective_holds:
            rule = hold.rule
            self._seen.append(f"At {hold.passed[-1].key}, {rule.parameter} holds mail by `{rule.pattern or 'static'}`.")
            self._try_rule(rule)

    def _try_rule(self, rule: filter_rules.Rule) -> None:
        """If a rule's pattern resembles `filter_rules.MARK`, test it with `postmap` to detect a faulty copy."""
        similarity = difflib.SequenceMatcher(None, rule.pattern, filter_rules.MARK).ratio()
        if similarity <= _MIN_PATTERN_SIMILARITY:
            return  # The site has its own pattern, which may be meant for other headers.
        for mark in _SAMPLE_MARKS:
            if look_up(mark, rule.table, self._configuration.directory) == "":
                problem = f"The FILTER rule does not match `{mark}`, so such mail is delivered."
                remedy = f"Write its pattern as {filter_rules.MARK}."
                self._findings.append(Finding("warning", "quarantine", rule.setting, problem, remedy))

    def _restrictions_in_force(self) -> Iterator[tuple[MasterService, Restriction]]:
        """Yield each restriction that mail can reach, together with its SMTP server."""
        for server in paths.servers(self._configuration):
            for restriction in relaying.in_force(self._configuration, server):
                yield server, restriction

    def _check_access_tables(self) -> None:
        """Report the access tables whose files are missing, and record those that cannot be read."""
        setting_by_table = {}
        for _, restriction in self._restrictions_in_force():
            if restriction.table:
                setting_by_table[restriction.table] = restriction.setting
        for table, setting in setting_by_table.items():
            kind, _, name = table.removeprefix("proxy:").partition(":")
            # For an indexed table, Postfix opens the file that `postmap` built, not the source.
            path = name + INDEX_ENDINGS.get(self._configuration.opened_type(kind), "")
            # The shared tables have their own check.
            is_shared = self._use.files is not None and Path(name).is_relative_to(self._use.files)
            if kind in FILE_TABLE_TYPES and name.startswith("/") and not is_shared and is_missing(path):
                problem = f"The file {path} does not exist, so mail that needs it is deferred."
                self._add_finding("error", setting, problem, "Correct the name, or build the index with `postmap`.")
            elif read_entries(table) is None:
                self._unjudged.append(f"The table {table} was not read. It may exempt mail, or send it to a filter.")

    def _check_parameter_names(self) -> None:
        """Report the names that `postconf` calls unused or undefined, if they closely resemble other parameters."""
        known_names = list(self._configuration.parameters)
        for name in self._configuration.unused:
            if intended := _similar_name(name, known_names):
                problem = "Postfix ignores this parameter."
                self._add_finding("warning", name, problem, f"Write {intended}, or remove it.")
        for name in self._configuration.undefined:
            # A site-defined parameter is unused if the only reference to it is mistyped.
            if intended := _similar_name(name, known_names + self._configuration.unused):
                problem = "Nothing sets this parameter, so it is empty."
                self._add_finding("warning", name, problem, f"Compare it with {intended}.")

    # These methods probe the running programs.

    def _greet_ports(self) -> bool:
        """Probe the SMTP ports. Return False if this instance of Postfix is not running, or no port can be probed."""
        configuration = self._configuration
        ports = [port for port in paths.smtp_ports(configuration) if self._can_greet(port)]
        if not ports:
            return False
        answers = []
        # Without this file, the instance is not running, and whatever answers on its ports is another program.
        if not is_missing(Path(configuration.value("queue_directory"), "pid", "master.pid")):
            with ThreadPool(len(ports), "raftcluster-postfix-ports") as pool:
                answers = list(pool.map(self._greet, ports))
        if all(isinstance(answer, ConnectionRefusedError) for answer in answers):
            self._unjudged.append("Postfix is not running, so its ports and policy services were not tested.")
            return False
        for port, answer in zip(ports, answers, strict=True):
            self._check_greeting(port, answer)
        return True

    def _check_greeting(self, port: MasterService, answer: tuple[int, str] | OSError) -> None:
        """Report a port that does not answer. An SMTP rejection is an error only on the port for released mail."""
        if isinstance(answer, ConnectionRefusedError):
            self._add_finding("error", port.key, "Postfix is not listening on this port.", "Run `postfix reload`.")
            return
        if isinstance(answer, OSError):
            problem = f"This port does not answer ({answer}), so it accepts no mail."
            self._add_finding("error", port.key, problem, _SEE_LOG_REMEDY)
            return
        code, text = answer
        if code >= 400 and self._is_for_release(port):
            problem = f"The port for released mail answers `{code} {text}`."
            self._findings.append(Finding("error", "quarantine", port.key, problem, RUN_LINES))
        else:
            self._seen.append(f"{port.key} answers with {code}.")

    def _can_greet(self, port: MasterService) -> bool:
        """Return True if the port can be probed. Otherwise, record why it is skipped.

        A port cannot be probed if it starts with TLS, expects a proxy protocol, or has an unknown number.
        """
        if self._configuration.is_on("smtpd_tls_wrappermode", port):
            reason = "it starts with TLS"
        elif self._configuration.value(f"{port.command}_upstream_proxy_protocol", port):
            reason = "it waits for a proxy"
        elif not to_endpoint(port.name).port:
            reason = "its number is not known"
        else:
            return True
        self._unjudged.append(f"{port.key} was not tested, because {reason}.")
        return False

    def _is_for_release(self, port: MasterService) -> bool:
        release_port = paths.listener(self._configuration, to_endpoint(self._use.release))
        return self._use.quarantine is not None and port == release_port and to_endpoint(port.name).is_loopback

    def _greet(self, port: MasterService) -> tuple[int, str] | OSError:
        """Return the port's answer, or the error that prevented one. Runs on a pool thread."""
        try:
            address = probes.address_of(self._configuration, port)
            return probes.greet(address, tries_recipient=self._is_for_release(port))
        except OSError as error:
            return error

    def _greet_policy_services(self) -> None:
        """Probe each policy service that mail can reach. A policy check that several servers share is probed once."""
        server_by_check = {}
        for server, restriction in self._restrictions_in_force():
            if restriction.name == policy_services.ASK:
                server_by_check[restriction] = server
        for question, server in server_by_check.items():
            self._greet_policy_service(server, question)

    def _greet_policy_service(self, server: MasterService, question: Restriction) -> None:
        """Connect to a policy service as `server` would, provided that it is on this host."""
        asked = policy_services.address(question.argument)
        if fault := ip_version_fault(self._configuration, policy_services.endpoint(asked)):
            # For the node's own server, `greylisting_check` has reported it.
            if not (self._use.policy and policy_services.is_server(self._configuration, asked, self._use.policy)):
                self._add_finding("warning", question.setting, f"{fault}.", "Name an address of the other IP version.")
            return
        try:
            if asked.startswith("unix:"):
                # In the chroot, even an absolute path begins at the queue directory.
                path = asked.replace("unix:/", "unix:") if server.is_chrooted else asked
                probes.connect(policy_services.socket_path(self._configuration, path))
            elif probes.is_on_this_host(policy_services.endpoint(asked)):
                probes.connect(policy_services.endpoint(asked))
            else:
                self._unjudged.append(f"The policy service {asked} may be on another host, and was not tested.")
                return
        except PermissionError:
            self._unjudged.append(f"This user is not permitted to connect to the policy service {asked}.")
        except OSError:
            cause = f"No program listens at {asked}"
            remedy = "Start that policy service, or remove it from the restrictions."
            if policy_services.passes_unanswered(self._configuration, server, question):
                self._add_finding("warning", question.setting, f"{cause}, so mail passes unchecked.", remedy)
            else:
                self._add_finding("error", question.setting, f"{cause}, so mail is deferred.", remedy)
        else:
            self._seen.append(f"The policy service {asked} accepts connections.")


def _similar_name(name: str, candidates: list[str]) -> str | None:
    """Return the candidate that `name` seems to be a typo of, or None."""
    matches = difflib.get_close_matches(name, candidates, n=1, cutoff=_MIN_NAME_SIMILARITY)
    return matches[0] if matches else None
