# Counterparts of api.py, with the steps of decider.py that follow: a check that no rule exempts and that the cluster decides.

cdef Original SUBMIT_MAIL = Original("Greylist._submit")
cdef Original CHECK = Original("Greylist.submit")
cdef Terms last_terms = None


cdef inline bint is_usual_deadline(deadline) except -1:
    return 0 < <double>deadline < 86_400 if type(deadline) is float else type(deadline) is int and 0 < deadline < 86_400


cdef Check begin_check(greylist, tuple mail, deadline, double now):
    """None unless the check is usual."""
    global last_terms
    cdef Terms terms = last_terms
    decider, allowed, name = greylist._decider, greylist._allowed_clients, mail[1]
    known = decider.known
    if known is None or not is_usual_deadline(deadline):
        return None
    if terms is None or terms.current is not known:
        terms = last_terms = Terms(known, CHECK.scope["CheckRequest"])
    if not terms.is_usual or mail[5] is not False or mail[6] is not False or mail[8]:
        return None
    if not (is_short(mail[0]) and is_short(mail[2]) and is_short(mail[3]) and (mail[4] is None or is_short(mail[4]))):
        return None
    if name is not None and (not is_short(name) or name.lower().endswith(CHECK.scope["PROVIDER_NAMES"])):
        return None
    if now >= <double>allowed._look and terms.auto_allow and allowed.late:
        return None
    cdef Check check = Check.__new__(Check)
    check.terms, check.allowed_clients, check.mail, check.node = terms, allowed, mail, greylist._node
    check.greylist, check.decider, check.began = greylist, decider, now
    check.make(greylist._host.id)
    if check.recipient.startswith(CHECK.scope["ROLES"]):
        return None
    lists = greylist.lists
    if lists.speak:
        if lists.due:
            return None
        index = lists._contents.lookup
        if not is_unlisted(index, mail[0], name, check.sender, check.recipient):
            if index.rule((mail[0], name, check.sender, check.recipient), False).rule:
                return None
    return check


def Greylist_submit(
    self, callback, *, client, sender, recipient, client_name=None, instance=None, authenticated=False, spf_pass=False,
    helo="", source="api", deadline=...,
):
    if deadline is ...:
        deadline = CHECK.python.__kwdefaults__["deadline"]
    mail = new_named_tuple(
        CHECK.scope["Mail"], (client, client_name, sender, recipient, instance, authenticated, spf_pass, helo, "")
    )
    submit_check(self, callback, mail, source, deadline)


def Greylist__submit(self, callback, mail, source, deadline):
    submit_check(self, callback, mail, source, deadline)


cdef submit_check(self, callback, mail, source, deadline):
    cdef Check check = begin_check(self, <tuple>mail, deadline, time.monotonic())
    if check is None:
        return SUBMIT_MAIL.python(self, callback, mail, source, deadline)
    decider = check.decider
    local = decider._local
    unmerged = () if local is None else local._records._keys
    if not check.terms.is_for_cluster or unmerged is None or check.key in unmerged:
        return self._decide(check.to_python(), CHECK.scope["partial"](self._answer, callback, mail, source), deadline)
    check.callback, check.source, check.deadline = callback, source, deadline
    try:
        if check.terms.falls_back_to_local or decider._outage() is not None:
            deadline = decider._cluster_seconds(check.terms.current, deadline)
        self._host.submit("greylist", check.command, check, id=check.id, deadline=deadline)
    except decider._on_result.__globals__["CANNOT_DECIDE"] as error:
        check(None, error)


@cython.final
cdef class Check(Request):
    """A submitted check, and the callback for its result."""

    cdef object greylist, decider, callback, source
    cdef double began, deadline

    def __call__(self, result, error):
        self.answer(result, error)

    cdef answer(self, result, error):
        """`Decider._on_result` and `Greylist._answer`"""
        verdict = self.usual_verdict(result) if error is None else None
        dns = self.greylist._dns
        if verdict is None or (dns is not None and verdict.seconds_left):
            made, end = self.to_python(), self.began + self.deadline
            on_verdict = CHECK.scope["partial"](self.greylist._answer, self.callback, self.mail, self.source)
            if dns is not None:
                on_verdict = CHECK.scope["partial"](dns._review, made, on_verdict, end)
            return self.decider._on_result(made, on_verdict, end, result, error)
        if self.source:
            self.greylist.decided(self.mail, verdict, self.source)
        try:
            self.callback(verdict, None)
        except Exception:
            CHECK.scope["log"].exception("a caller's callback failed")
        if <double>time.monotonic() >= <double>self.allowed_clients._look and self.allowed_clients.due:
            self.allowed_clients.refresh()

    cdef usual_verdict(self, result):
        """The verdict for a known triplet, or for a deferral with the same wait as the last one; otherwise None."""
        if type(result) is not bytes or len(<bytes>result) != RESULT_BYTES or self.hinted:
            return None
        cdef const uint8_t* outcome = data_of(result)
        if outcome[0] == 1 and outcome[1]:
            return self.decider._on_result.__globals__["_KNOWN"]
        if self.is_access_line:
            return None
        last, under, verdict = self.decider._deferral
        if outcome[0] == 0 and under is self.terms.current and not memcmp(outcome + 10, data_of(last) + 10, 8):
            return verdict
        return None
