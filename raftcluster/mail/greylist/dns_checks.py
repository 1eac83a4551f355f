"""The part of a check that needs DNS. It is asked only where it can change the answer:

===================================  ==========  ====================================================================
the mail                             look-up     changes
===================================  ==========  ====================================================================
is allowed for its sender alone      SPF         fail, softfail: the sender may be forged, and the mail is greylisted
has passed as a correspondent's      SPF         the same
comes from an unsuspicious name      DNSBL       listed: it is greylisted
has just been deferred               SPF, DNSBL  pass, not listed: it is exempt, or checked again with its pool, or
                                                 as a correspondent's
===================================  ==========  ====================================================================

Where the domain's compiled records already have the result, the pool goes into the first command, and a deferral is
final.

Without an answer nothing changes. A pass does not exempt by default, because spam domains publish SPF records, too.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Sequence
from functools import lru_cache, partial
from itertools import groupby
from queue import SimpleQueue
from typing import Final, Protocol

from raftcluster.errors import RaftclusterError
from raftcluster.internal import limits as core_limits
from raftcluster.mail.greylist import limits
from raftcluster.mail.greylist.decider import OnVerdict, seconds_until
from raftcluster.mail.greylist.dns.facts import ClientAddress, ConditionalExemption, DnsFacts, DnsQuestion, SpfResult
from raftcluster.mail.greylist.dns.nameservers import Nameservers, client_address, packed_address
from raftcluster.mail.greylist.dns.service import Lookups
from raftcluster.mail.greylist.envelope.client_names import is_access_line, is_rented_host
from raftcluster.mail.greylist.envelope.idn import to_ascii_domain
from raftcluster.mail.greylist.exempt.built_in import SPF, UNSUSPICIOUS, is_provider_record, suspicion
from raftcluster.mail.greylist.machine.check import Mail
from raftcluster.mail.greylist.machine.rules import PASS
from raftcluster.mail.greylist.machine.settings import Settings, SettingsRevision
from raftcluster.mail.greylist.request import CheckRequest
from raftcluster.mail.greylist.verdict import Verdict
from raftcluster.mail.text import cut

SPF_REPEATED: Final = 10_000
"""At least this many SMTP transactions are remembered as checked twice. A transaction lasts only seconds."""


DNS_SHARE: Final = 0.5
"""DNS may take this share of the time that a check has left. The cluster needs the rest."""
_END_STEP_SECONDS: Final = 0.05
"""The checks of a batch share the earliest of their deadlines, so those may differ by at most this much."""
_CLIENTS_KEPT: Final = 16_384
CORRESPONDENT: Final = "correspondent"
_PASSED: Final = Verdict(action=PASS, reason=SPF)


class Deciding(Protocol):
    """Decides by the records. This is the `Decider`, or a `DryRun`."""

    def submit(self, request: CheckRequest, on_verdict: OnVerdict, end: float) -> None: ...
    def submit_many(self, checks: Sequence[tuple[CheckRequest, OnVerdict]], end: float) -> None: ...


class DnsChecks:
    """Adds DNS look-ups before and after the decision of the `Decider`.

    Any thread may call it. Each `end` is a moment of `time.monotonic()`.
    """

    def __init__(
        self,
        lookups: Lookups,
        decider: Deciding,
        exempt: Callable[[str], Verdict],
        on_facts: Callable[[DnsFacts], None] = lambda facts: None,
    ) -> None:
        """`exempt` makes the verdict for a reason. `on_facts` is told each answer of DNS that a check uses."""
        self._on_facts = on_facts
        self.lookups = lookups
        self._decider = decider
        self._exempt = exempt
        self._lock = threading.RLock()  # A signal's handler may make a call within a call.
        self._ready: list[tuple[CheckRequest, OnVerdict, float]] = []
        """Checks that DNS has answered for, until they are submitted together."""
        self._pool_of: tuple[SettingsRevision, Callable[[str, str | None, SpfResult], str | None]] | None = None
        """The settings that were used last, and a cached `_pool_after_pass` for them."""
        self._repeated = (set[int](), set[int]())
        """Hashes of the SMTP instances that took a second command, in two sets of which the first is the newer.

        If such an instance is checked again, its first request id still stands for the deferral, so it has to take the
        same steps.
        """

    def submit(self, request: CheckRequest, on_verdict: OnVerdict, end: float) -> None:
        """Decide as `Decider.submit` does, and ask DNS wherever it can change the verdict."""
        if (exemption := request.exemption) is None:
            [pool] = self.pools(request.current, [request.mail])
            if pool:
                request.mail = request.mail._replace(pool=pool)
                request.renew(request.current)
            final_under = None if pool is None else request.current.revision

            def on_decided(verdict: Verdict | None, error: RaftclusterError | None) -> None:
                review = self._review_correspondent if request.current.revision == final_under else self.review
                review(request, on_verdict, end, verdict, error)

            self._decider.submit(request, on_decided, end)
            return

        def on_facts(facts: DnsFacts) -> None:
            self._on_facts(facts)
            if objection(facts):
                self._submit_with_others(request, partial(self._review_correspondent, request, on_verdict, end), end)
            else:
                on_verdict(self._exempt(exemption.reason), None)

        self.lookups.ask(exemption.question, seconds_until(end) * DNS_SHARE, on_facts)

    def pools(self, current: SettingsRevision, mails: Sequence[Mail]) -> list[str | None]:
        """Return the SPF pool of each mail, as far as the compiled SPF records show it. This never waits.

        An empty text means that the mail has no pool. None means that a deferral of the mail still needs a `review`.
        """
        if current.settings.spf == "off":
            return [""] * len(mails)
        cached = self._pool_of
        if cached is None or cached[0] != current:
            pool_of = partial(_pool_after_pass, self.lookups.nameservers, current)
            cached = self._pool_of = (current, lru_cache(maxsize=_CLIENTS_KEPT)(pool_of))
        known_spf = self.lookups.known_spf
        (newer, older) = self._repeated
        pools: list[str | None] = []
        for mail in mails:
            pool: str | None = ""
            try:
                if domain := spf_sender(mail)[1]:
                    spf = known_spf(domain, packed_address(mail.client))
                    if spf is None:
                        pool = None
                    elif spf.result == "pass":
                        instance = hash(mail.instance)
                        is_unusual = mail.spf_pass or instance in newer or instance in older
                        pool = None if is_unusual else cached[1](mail.client, mail.client_name, spf)
            except (OSError, ValueError, TypeError, AttributeError):  # The check itself rejects an invalid mail.
                pool = None
            pools.append(pool)
        return pools

    def exemption(self, reason: str, settings: Settings, mail: Mail) -> ConditionalExemption | None:
        """Return the exemption with the DNS question that may overturn it, or None if DNS cannot be asked."""
        question = self._question(settings, mail, spf=reason != UNSUSPICIOUS, dnsbl=reason == UNSUSPICIOUS)
        return None if question is None else ConditionalExemption(reason, question)

    def question_after_deferral(self, settings: Settings, mail: Mail) -> DnsQuestion | None:
        """Return the question whose answer may shorten the wait, if there is one."""
        return self._question(settings, mail, spf=True, dnsbl=True)

    def question_about_correspondent(self, settings: Settings, mail: Mail) -> DnsQuestion | None:
        """Return the question whose answer may show that the sender is forged, if there is one."""
        return None if mail.spf_pass else self._question(settings, mail, spf=True, dnsbl=False)

    def facts(self, question: DnsQuestion) -> DnsFacts:
        """Wait for the answers as long as a check does."""
        answers: SimpleQueue[DnsFacts] = SimpleQueue()
        self.lookups.ask(question, limits.DNS_WAIT_SECONDS, answers.put)
        return answers.get()

    def _question(self, settings: Settings, mail: Mail, *, spf: bool, dnsbl: bool) -> DnsQuestion | None:
        """Return the question for the wanted look-ups, or None if it cannot be asked.

        If both are wanted, the block lists are asked only if SPF can be looked up.
        """
        nameservers = self.lookups.nameservers
        local, domain = spf_sender(mail) if spf and settings.spf != "off" else ("", "")
        zones = settings.dnsbl_zones() if dnsbl else []
        if not (domain and nameservers.may_ask_for(domain) if spf else zones):
            return None
        client = _client_to_ask_about(nameservers, mail.client)
        return None if client is None else DnsQuestion(client, domain and f"{local}@{domain}", cut(mail.helo), zones)

    def _review_correspondent(
        self,
        request: CheckRequest,
        on_final: OnVerdict,
        end: float,
        verdict: Verdict | None,
        error: RaftclusterError | None,
    ) -> None:
        """Greylist a mail that has passed as a correspondent's, if SPF objects.

        Any other answer of the decider is final.
        """
        is_open = verdict is not None and verdict.reason == CORRESPONDENT
        question = self.question_about_correspondent(request.current.settings, request.mail) if is_open else None

        def on_facts(facts: DnsFacts) -> None:
            self._on_facts(facts)
            if objection(facts):
                repetition = request.repeated(request.mail)
                repetition.require_wait()
                self._submit_with_others(repetition, on_final, end)
            else:
                on_final(verdict, None)

        if question is None:
            on_final(verdict, error)
        else:
            self.lookups.ask(question, seconds_until(end) * DNS_SHARE, on_facts)

    def review(
        self,
        request: CheckRequest,
        on_final: OnVerdict,
        end: float,
        verdict: Verdict | None,
        error: RaftclusterError | None,
    ) -> None:
        """Ask DNS if it may change the decider's verdict, and pass the final verdict to `on_final`."""
        if verdict is not None and is_open_deferral(verdict):
            self.review_deferral(request.current, request.mail, lambda: request, on_final, end, verdict)
        else:
            self._review_correspondent(request, on_final, end, verdict, error)

    def review_deferral(
        self,
        current: SettingsRevision,
        mail: Mail,
        make_request: Callable[[], CheckRequest],
        on_final: OnVerdict,
        end: float,
        deferral: Verdict,
    ) -> None:
        """Find the final verdict after a deferral that DNS may still change.

        `make_request` returns the request that was deferred. A mail of a batch has none yet, and needs one only if SPF
        passes.
        """
        settings = current.settings
        question = self.question_after_deferral(settings, mail)
        if question is None:
            on_final(deferral, None)
            return
        began = time.monotonic()
        has_pools = current.has_aliases and settings.pools

        def repeat(request: CheckRequest, pool: str, then: OnVerdict, until: float, is_vouched: bool = False) -> None:
            self._repeat(request.repeated(mail._replace(pool=pool, spf_pass=is_vouched)), then, until)

        def on_facts(facts: DnsFacts) -> None:
            self._on_facts(facts)
            if facts.spf.result != "pass":
                on_final(deferral, None)
                return
            request = make_request()
            if request.may_be_allowed and is_exempt(settings, mail, facts):
                if current.has_aliases:  # The record must not go on waiting for a retry that never comes.
                    repeat(request, facts.spf.domains[0], lambda *_: on_final(_PASSED, None), end, is_vouched=True)
                else:
                    on_final(self._exempt(SPF), None)
            elif has_pools and (pool := spf_pool(mail, facts)):
                repeat(request, pool, on_verdict, end)
            elif request.may_be_allowed and current.has_aliases and may_be_correspondent(settings, mail, facts):
                self._repeat(request.repeated(mail, is_authentic=True), on_verdict, end)
            else:
                on_final(deferral, None)

        def on_verdict(verdict: Verdict | None, _: RaftclusterError | None) -> None:
            if verdict is None or (verdict.degraded and settings.on_unavailable != "local"):
                verdict = deferral
            # Unless the pool has tried before, the repetition has only found the record of this very attempt.
            is_same = verdict.seconds_left > max(0.0, deferral.seconds_left - (time.monotonic() - began) - 1)
            on_final(deferral if is_same else verdict, None)

        def on_late(facts: DnsFacts) -> None:
            """Record the pool of a first attempt for its retry."""
            if has_pools and deferral.reason == "new" and (pool := spf_pool(mail, facts)):
                repeat(make_request(), pool, lambda *_: None, time.monotonic() + core_limits.CALL_SECONDS)

        self.lookups.ask(question, (end - began) * DNS_SHARE, on_facts, on_late)

    def _repeat(self, repetition: CheckRequest, on_verdict: OnVerdict, end: float) -> None:
        """Submit the second command of a deferred mail."""
        if repetition.instance:
            newer = self._repeated[0]
            newer.add(hash(repetition.instance))
            if len(newer) >= SPF_REPEATED:
                self._repeated = (set(), newer)
        self._submit_with_others(repetition, on_verdict, end)

    def _submit_with_others(self, request: CheckRequest, on_verdict: OnVerdict, end: float) -> None:
        """Submit a check in one batch with the others that become ready at the same time."""
        with self._lock:
            self._ready.append((request, on_verdict, end))
            is_first = len(self._ready) == 1
        if is_first:
            self.lookups.call_soon(self._submit_ready)

    def _submit_ready(self) -> None:
        with self._lock:
            ready = self._ready
            self._ready = []
        ready.sort(key=lambda each: each[2])
        for _, group in groupby(ready, lambda each: each[2] // _END_STEP_SECONDS):
            checks = list(group)
            self._decider.submit_many([each[:2] for each in checks], checks[0][2])


def is_open_deferral(verdict: Verdict) -> bool:
    """Return True if the verdict makes a triplet wait, and an answer of DNS may shorten that wait."""
    return bool(verdict.seconds_left) and verdict.reason in ("new", "early")


def objection(facts: DnsFacts) -> str:
    """Return the reason to distrust a client, or an empty text."""
    if facts.listed_by:
        return f"{facts.listed_by} lists the client"
    if facts.spf.result in ("fail", "softfail"):
        return f"the sender may be forged (SPF {facts.spf.result})"
    return ""


def is_exempt(settings: Settings, mail: Mail, facts: DnsFacts) -> bool:
    """Return True if SPF lets the mail pass at once."""
    if not settings.skip_spf or facts.listed_by:
        return False
    if settings.exempt_providers and any(map(is_provider_record, facts.spf.domains)):
        return True
    return settings.spf == "exempt" and bool(spf_pool(mail, facts))


def may_be_correspondent(settings: Settings, mail: Mail, facts: DnsFacts) -> bool:
    """Return True if SPF vouches for a client whose name has kept it from passing as a correspondent.

    A bot gains nothing here by an SPF record of its own.
    """
    is_vouched = facts.spf.result == "pass" and not facts.listed_by
    return (
        is_vouched and settings.correspondents and bool(mail.client_name and suspicion(mail.client_name, mail.client))
    )


def spf_pool(mail: Mail, facts: DnsFacts) -> str:
    """Return the sender's domain if the client is one of its mail servers, and otherwise an empty text.

    A spam domain can list its bots in its SPF record. They do not count as servers, because they are on access lines,
    or have no name of their own and are scattered over many networks.
    """
    named_as = facts.spf.named_as
    name = mail.client_name
    if not named_as or facts.listed_by or is_access_line(name):
        return ""
    is_server = named_as == "range" or is_rented_host(name) or not suspicion(name, mail.client)
    return facts.spf.domains[0] if is_server else ""


def _pool_after_pass(
    nameservers: Nameservers, current: SettingsRevision, client: str, name: str | None, spf: SpfResult
) -> str | None:
    """Return the item of `DnsChecks.pools` for a client that passes SPF. The cases mirror `review_deferral`."""
    settings = current.settings
    mail = Mail(client, name, "", "", None)
    facts = DnsFacts(spf)
    if not nameservers.addresses and _client_to_ask_about(nameservers, client) is None:
        return ""
    if settings.dnsbl or is_exempt(settings, mail, facts):
        return None
    if current.has_aliases and settings.pools and (pool := spf_pool(mail, facts)):
        return pool
    return None if may_be_correspondent(settings, mail, facts) else ""


@lru_cache(maxsize=4_096)
def _client_to_ask_about(nameservers: Nameservers, client: str) -> ClientAddress | None:
    address = client_address(client)
    return address if nameservers.may_ask_about(address) else None


def spf_sender(mail: Mail) -> tuple[str, str]:
    """Return the local part and the ASCII domain of the address that SPF checks (RFC 7208, 2.4).

    Both are empty if the address has no domain.
    """
    sender = mail.sender if isinstance(mail.sender, str) else mail.sender.decode("utf-8", "replace")
    local, at, domain = (f"postmaster@{cut(mail.helo)}" if sender in ("", "<>") else sender).rpartition("@")
    domain = domain.rstrip(".")
    return (local, to_ascii_domain(domain)) if at and "." in domain and domain[0] != "[" else ("", "")
