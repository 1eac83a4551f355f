# Counterparts of applier.py. Greylist checks go to `Checks`, all other commands to `Applier._run` in Python.

cdef Original APPLY_ENTRY = Original("Applier.apply")


cdef class Applier:
    cdef public Overlay overlay
    cdef public Ring _ring
    cdef public object stamp, _ring_tables, _index, _unreadable
    cdef public dict _machines
    cdef public list _removed
    cdef public Py_ssize_t _result_bytes
    cdef Checks checks

    cdef list execute(self, operation):
        machine, tables = self._machines.get(operation[0], (None, None))
        if getattr(type(machine), "apply", None) is not GreylistMachine_apply or operation[2] < self._ring.floor:
            return self._execute(operation, self.stamp)
        cdef Py_ssize_t most = APPLY_ENTRY.scope["limits"].ENTRY_RESULT_BYTES
        cdef list results = []
        last = result = None
        for command in <list>operation[3]:
            value = None
            if type(command) is not bytes:
                self.checks = None
            elif self._result_bytes + RESULT_BYTES <= most:
                if self.checks is None or self.checks.machine is not machine:
                    self.checks = open_checks(machine, tables, self.stamp)
                if self.checks is not None:
                    value = self.checks.apply(command)
            if value is None:
                results += self._run(machine.apply, (command,), tables, self.stamp)
                continue
            if value is not last:
                last, result = value, [0, value]
            self._result_bytes += RESULT_BYTES
            results.append(result)
        return results

    cdef tick(self, machine, tables):
        try:
            value = machine.tick(tables, self.stamp)
        except BaseException as error:
            self._run(raise_again, (error,), tables, self.stamp)
        else:
            if value is None:
                self.overlay._undo.clear()
            else:
                self._run(return_again, (value,), tables, self.stamp)


def raise_again(error, tables, stamp):
    raise error


def return_again(value, tables, stamp):
    return value


cpdef tuple Applier_apply(Applier self, entry):
    command = entry[0]
    stamp = APPLY_ENTRY.scope["operations"].entry_stamp(command)
    if stamp is None or self._removed or self.overlay._open:
        return APPLY_ENTRY.python(self, entry)
    reach = APPLY_ENTRY.scope["failpoints"].reach
    reach("entry.apply.before")
    self.stamp = max(self.stamp, stamp)
    cdef set touched = set()
    cdef list results = []
    cdef dict new = {}
    self._index, self._result_bytes, self.overlay._open = entry[1], 0, True
    try:
        for packed in entry_operations(command):
            operation = decode_operation(packed)
            if operation is None:
                continue
            ident = operation[1]
            found = self._ring.get(ident) if ident in self._ring._results else new.get(ident)
            if found is None:
                found = new[ident] = self.execute(operation)
                touched.add(operation[0])
            results.append((ident, found))
    finally:
        self.checks = None
    self._result_bytes = 0
    for machine, tables in self._machines.values():
        self.tick(machine, tables)
    Ring_add(self._ring, entry[1], new, self._ring_tables)
    if self._unreadable:
        self._withhold_unreadable()
    self.overlay._undo.clear()
    self.overlay._open = False
    reach("entry.apply.after")
    return results, touched
