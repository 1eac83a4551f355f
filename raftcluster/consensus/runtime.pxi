# Counterparts of runtime.py.

cdef Original SUBMIT = Original("Runtime.submit")
cdef Original ANSWER = Original("Calls.answer")
cdef Original GROUP = Original("Runtime._submit_requests")
cdef Original SUBMIT_GROUP = Original("Runtime._submit")

cdef extern from "<pthread.h>":
    int pthread_atfork(void*, void*, void (*)() noexcept)

cdef int64_t process_id = getpid()  # To ask for it is a system call.


cdef void on_fork() noexcept:
    global process_id
    process_id = getpid()


if pthread_atfork(NULL, NULL, on_fork):
    raise MemoryError


cdef class Calls:
    cdef public object ident, submit_index
    cdef public list callbacks
    cdef public double deadline
    cdef public bint named, done, is_unresolved


cdef class Runtime:
    cdef public object replica, _requests, _unresolved, failure
    cdef public dict _wheel
    cdef public int64_t _pid, _wheel_step
    cdef public bint _asleep, _stopping, _closed


def Runtime_submit(Runtime self, machine, command, callback, *, id=None, deadline=...):
    if deadline is ...:
        deadline = SUBMIT.python.__kwdefaults__["deadline"]
    if (
        self.failure is not None
        or self._stopping
        or self._closed
        or process_id != self._pid
        or type(machine) is not str
        or (id is not None and (type(id) is not bytes or len(<bytes>id) != 16))
        or type(deadline) is not float
        or not 0 <= <double>deadline < 86_400
    ):
        return SUBMIT.python(self, machine, command, callback, id=id, deadline=deadline)
    self._requests.append((machine, command, callback, id, time.monotonic() + deadline))
    if self._asleep:
        self._wake()
    if self._closed:
        self._refuse_requests()


def Calls_answer(Calls self, results, error):
    cdef list callbacks = self.callbacks
    cdef Py_ssize_t at
    if self.done or error is not None or results is None or len(results) != len(callbacks):
        return ANSWER.python(self, results, error)
    self.done, self.callbacks = True, []
    for at in range(len(callbacks)):
        result = results[at]
        value, error = (None, ANSWER.scope["error_of"](result)) if result[0] else (result[1], None)
        try:
            if type(callbacks[at]) is Check:
                (<Check>callbacks[at]).answer(value, error)
            else:
                callbacks[at](value, error)
        except BaseException:
            ANSWER.scope["log"].exception("a caller's callback failed")


cpdef Runtime__submit_requests(Runtime self):
    requests = self._requests
    if not requests:
        return
    cdef double resolution = GROUP.scope["WHEEL_SECONDS"], step, last_step = 0
    cdef Py_ssize_t most = GROUP.scope["limits"].OPERATION_COMMANDS
    cdef dict groups = {}
    cdef list group = None
    cdef tuple request
    take, machine = requests.popleft, None
    for _ in range(len(requests)):
        request = take()
        if request[3] is not None:
            Runtime__submit(self, [request])
            continue
        step = trunc(<double>request[4] / resolution)
        if request[0] is not machine or step != last_step:
            machine, last_step = request[0], step
            group = groups.setdefault((machine, step), [])
        group.append(request)
        if len(group) == most:
            Runtime__submit(self, group)
            group.clear()
    for group in groups.values():
        if group:
            Runtime__submit(self, group)


cpdef Runtime__submit(Runtime self, list requests):
    cdef tuple request = requests[0]
    machine, chosen = request[0], request[3]
    if chosen in self._unresolved:
        return SUBMIT_GROUP.python(self, requests)
    cdef Calls calls = Calls.__new__(GROUP.scope["Calls"])
    cdef list commands = []
    calls.named, calls.callbacks, calls.deadline = chosen is not None, [], request[4]
    calls.ident = chosen if calls.named else GROUP.scope["os"].urandom(ID_BYTES)
    calls.submit_index = self.replica.engine.applied
    for request in requests:
        commands.append(request[1])
        calls.callbacks.append(request[2])
        calls.deadline = max(calls.deadline, <double>request[4])
    try:
        self.replica.submit(new_named_tuple(GROUP.scope["Operation"], (machine, calls.ident, calls.submit_index, commands)), calls.answer)
    except GROUP.scope["Rejected"]:
        return SUBMIT_GROUP.python(self, requests)
    cdef double step = min(calls.deadline / <double>GROUP.scope["WHEEL_SECONDS"], self._wheel_step + <int>GROUP.scope["LOOK_AHEAD"])
    if not calls.done:
        self._wheel.setdefault(<int64_t>max(step, self._wheel_step) + 1, []).append(calls)
