"""The check that an administrator runs. It adds to the node's own what only the running host can show.

It also says what it has seen, and what it could not judge. Begin with `examine`.
"""

from __future__ import annotations

import difflib
import os
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, Literal

from raftcluster.internal.thread_pool import ThreadPool
from raftcluster.mail.files.usage import INDEX_ENDINGS, find_uses
from raftcluster.mail.postconf import Configuration, Finding, MasterService, is_missing, look_up, read_configuration
from raftcluster.mail.postfix import filter_rules, paths, policy_services, probes, relaying, unserved
from raftcluster.mail.postfix.api import findings_in, first_feature, in_order
from raftcluster.mail.postfix.instances import other_instances
from raftcluster.mail.postfix.restrictions import LISTS, Restriction, restrictions
from raftcluster.mail.postfix.table_text import IN_FILES, read_entries
from raftcluster.mail.postfix.use import RUN_LINES, PostfixUse, to_endpoint

_MARKS: Final = ("X-Spam: Yes", "X-Spam-Flag: YES")
_DEEP_TESTS: Final = (
    "postscreen_bare_newline_enable",
    "postscreen_non_smtp_command_enable",
    "postscreen_pipelining_enable",
)
_SEE_LOG: Final = "Look for `fatal` and `warning` in Postfix's log."


@dataclass(slots=True)
class Examination:
    """The result. `seen` and `unjudged` have whole sentences."""

    findings: list[Finding]
    seen: list[str] = field(default_factory=list)
    unjudged: list[str] = field(default_factory=list)


def examine(use: PostfixUse, directory: str | os.PathLike[str] | None = None) -> Examination | None:
    """Check this host's Postfix, or return None if it has none. Raises `Refusal` if its files cannot be read."""
    configuration = read_configuration(directory)
    return None if configuration is None else _Examiner(configuration, use).run()


class _Examiner:
    def __init__(self, configuration: Configuration, use: PostfixUse) -> None:
        self._configuration = configuration
        self._use = use
        self._findings = findings_in(configuration, use)
        if use.has_no_quarantine and use.quarantine is None:
            self._findings += unserved.check_quarantine(configuration)
        self._seen: list[str] = []
        self._unjudged: list[str] = []

    def run(self) -> Examination:
        configuration, use = self._configuration, self._use
        entrances = paths.entrances(configuration)
        if entrances:
            self._seen.append(f"Mail from other sites is taken to come in at {paths.names(entrances)}.")
        elif use.policy or use.quarantine:
            problem = "Postfix has no SMTP server for mail from other sites."
            self._find("warning", "master.cf", problem, "Enable the service `smtp inet`.")
        for port in paths.smtp_ports(configuration):
            is_for_own_mail = paths.is_for_submission(port) or to_endpoint(port.name).is_loopback
            if port.command == "smtpd" and port not in entrances and not is_for_own_mail:
                self._unjudged.append(f"If other sites send mail to {port.key}, it needs the same lines by hand.")
        for entrance in entrances:
            if use.policy is not None:
                self._describe_greylisting(entrance, use.policy)
            if use.quarantine is not None:
                self._describe_holding(entrance, use.quarantine)
        if use.policy is not None:
            self._describe_deep_tests()
            self._describe_correspondents(use.policy)
        if use.files is not None:
            names = sorted({each.name for each in find_uses(configuration, Path(use.files))})
            self._seen.append(f"Of the files in {use.files}, Postfix names {', '.join(names) or 'none'}.")
        self._look_at_tables()
        self._look_for_mistyped_names()
        self._unjudged += [
            f"The instance in {each} needs a check of its own." for each in other_instances(configuration)
        ]
        if self._greet_ports():
            self._greet_policy_services()
        return Examination(in_order(self._findings), [*dict.fromkeys(self._seen)], [*dict.fromkeys(self._unjudged)])

    def _find(self, level: Literal["error", "warning"], setting: str, problem: str, remedy: str) -> None:
        self._findings.append(Finding(level, first_feature(self._use), setting, problem, remedy))

    # These methods read the configuration.

    def _describe_greylisting(self, entrance: MasterService, policy: str) -> None:
        for *before, last in policy_services.ways_to_greylist(self._configuration, entrance, policy):
            if last.table:
                self._unjudged.append(f"The table {last.table} chooses which mail is greylisted.")
            else:
                self._seen.append(f"{entrance.key} asks the policy server in {last.setting}.")
            for each in before:
                if relaying.may_accept_every_mailbox(self._configuration, each):
                    self._unjudged.append(f"Mail that `{each}` accepts is not greylisted, and that may be all mail.")
                elif each.argument and relaying.may_permit(each):
                    self._unjudged.append(f"Mail that `{each}` accepts is not greylisted.")
            if not self._configuration.is_on("smtpd_peername_lookup", entrance):
                self._seen.append(
                    "With smtpd_peername_lookup = no, clients have no names. So large providers wait, too, "
                    "and list entries for names match nothing."
                )
        for asked in policy_services.other_services(self._configuration, entrance, policy):
            self._unjudged.append(f"If the policy service {asked} greylists, too, senders wait twice.")

    def _describe_deep_tests(self) -> None:
        for port in paths.smtp_ports(self._configuration):
            tests = [name for name in _DEEP_TESTS if self._configuration.is_on(name, port)]
            if port.command == "postscreen" and tests:
                self._seen.append(
                    f"postscreen's deep tests ({', '.join(tests)}) send a new client away once, "
                    "so greylisting is its second wait."
                )

    def _describe_correspondents(self, policy: str) -> None:
        servers = paths.servers(self._configuration)
        if not any(policy_services.reports_outgoing(self._configuration, server, policy) for server in servers):
            self._seen.append(
                "Postfix reports no outgoing mail to the node. So no correspondents are learned, and replies to your "
                "users wait, unless you run `raftcluster greylist learn`."
            )

    def _describe_holding(self, entrance: MasterService, quarantine: str) -> None:
        route = filter_rules.route(
            self._configuration, entrance, to_endpoint(quarantine), to_endpoint(self._use.release), self._use.marked_by
        )
        self._unjudged.append(
            f"No marked mail was sent. At {entrance.key}, the {route.marker.replace('-', ' ')} is taken to mark it."
        )
        for hold in route.effective_holds:
            rule = hold.rule
            self._seen.append(f"At {hold.passed[-1].key}, {rule.parameter} holds mail by `{rule.pattern or 'static'}`.")
            is_meant_for_marks = difflib.SequenceMatcher(None, rule.pattern, filter_rules.MARK).ratio() > 0.85
            for mark in _MARKS if is_meant_for_marks else ():
                if look_up(mark, rule.table, self._configuration.directory) == "":
                    problem = f"The FILTER rule does not match `{mark}`, so such mail is delivered."
                    remedy = f"Write its pattern as {filter_rules.MARK}."
                    self._findings.append(Finding("warning", "quarantine", rule.setting, problem, remedy))

    def _in_force(self) -> list[tuple[MasterService, Restriction]]:
        configuration = self._configuration
        return [
            (server, each)
            for server in paths.servers(configuration)
            for name in (*LISTS, *configuration.classes(server))
            for each in relaying.reachable(restrictions(configuration, server, name))
        ]

    def _look_at_tables(self) -> None:
        for table, setting in {each.table: each.setting for _, each in self._in_force() if each.table}.items():
            kind, _, name = table.removeprefix("proxy:").partition(":")
            path = name + INDEX_ENDINGS.get(self._configuration.opened_type(kind), "")
            is_shared = self._use.files is not None and Path(name).is_relative_to(self._use.files)
            if kind in IN_FILES and name.startswith("/") and not is_shared and is_missing(path):
                problem = f"The file {path} does not exist, so mail that needs it is deferred."
                self._find("error", setting, problem, "Correct the name, or make the index with `postmap`.")
            elif read_entries(table) is None:
                self._unjudged.append(f"The table {table} was not read. It may exempt mail, or send it to a filter.")

    def _look_for_mistyped_names(self) -> None:
        known = [*self._configuration.parameters]
        for name in self._configuration.unused:
            for meant in difflib.get_close_matches(name, known, n=1, cutoff=0.9):
                self._find("warning", name, "Postfix ignores this parameter.", f"Write {meant}, or remove it.")
        for name in self._configuration.undefined:
            for meant in difflib.get_close_matches(name, [*known, *self._configuration.unused], n=1, cutoff=0.9):
                self._find("warning", name, "Nothing sets this parameter, so it is empty.", f"Compare it with {meant}.")

    # These methods ask the running programs.

    def _greet_ports(self) -> bool:
        """Return True if this instance of Postfix runs."""
        configuration = self._configuration
        ports = [each for each in paths.smtp_ports(configuration) if self._can_greet(each)]
        answers = []
        if not is_missing(Path(configuration.value("queue_directory"), "pid", "master.pid")):
            with ThreadPool(len(ports) or 1, "raftcluster-postfix-ports") as pool:
                answers = list(pool.map(self._greet, ports))
        if ports and all(isinstance(each, ConnectionRefusedError) for each in answers):
            self._unjudged.append("Postfix does not run, so its ports and policy services were not tried.")
            return False
        for port, answer in zip(ports, answers, strict=True):
            if isinstance(answer, ConnectionRefusedError):
                self._find("error", port.key, "Postfix does not listen at this port.", "Run `postfix reload`.")
            elif isinstance(answer, OSError):
                self._find("error", port.key, f"This port does not answer ({answer}), so it takes no mail.", _SEE_LOG)
            elif answer[0] >= 400 and self._is_for_release(port):
                problem = f"The port for released mail answers `{answer[0]} {answer[1]}`."
                self._findings.append(Finding("error", "quarantine", port.key, problem, RUN_LINES))
            else:
                self._seen.append(f"{port.key} answers with {answer[0]}.")
        return bool(ports)

    def _can_greet(self, port: MasterService) -> bool:
        if self._configuration.is_on("smtpd_tls_wrappermode", port):
            reason = "it begins with TLS"
        elif self._configuration.value(f"{port.command}_upstream_proxy_protocol", port):
            reason = "it waits for a proxy"
        elif not to_endpoint(port.name).port:
            reason = "its number is not known"
        else:
            return True
        self._unjudged.append(f"{port.key} was not greeted, because {reason}.")
        return False

    def _is_for_release(self, port: MasterService) -> bool:
        release = paths.listener(self._configuration, to_endpoint(self._use.release))
        return self._use.quarantine is not None and port == release and to_endpoint(port.name).is_loopback

    def _greet(self, port: MasterService) -> tuple[int, str] | OSError:
        try:
            return probes.greet(
                probes.address_of(self._configuration, port), tries_recipient=self._is_for_release(port)
            )
        except OSError as error:
            return error

    def _greet_policy_services(self) -> None:
        questions = {each: server for server, each in self._in_force() if each.name == policy_services.ASK}
        for question, server in questions.items():
            asked = policy_services.address(question.argument)
            try:
                if asked.startswith("unix:"):
                    path = asked.replace("unix:/", "unix:") if server.is_chrooted else asked
                    probes.connect(policy_services.socket_path(self._configuration, path))
                elif probes.is_on_this_host(policy_services.endpoint(asked)):
                    probes.connect(policy_services.endpoint(asked))
                else:
                    self._unjudged.append(f"The policy service {asked} may be on another host, and was not tried.")
                    continue
            except PermissionError:
                self._unjudged.append(f"This user may not try the policy service {asked}.")
            except OSError:
                is_passing = policy_services.passes_unanswered(self._configuration, server, question)
                problem = (
                    f"No program listens at {asked}, so mail {'passes unchecked' if is_passing else 'is deferred'}."
                )
                remedy = "Start that policy service, or take it out of the restrictions."
                self._find("warning" if is_passing else "error", question.setting, problem, remedy)
            else:
                self._seen.append(f"The policy service {asked} accepts connections.")
