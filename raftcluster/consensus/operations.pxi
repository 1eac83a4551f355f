# Counterparts of operations.py.

cdef enum:
    ID_BYTES = 16

cdef Original DECODE = Original("decode_operation")
cdef Original OPERATIONS = Original("entry_operations")
cdef Original KEEP = Original("Ring.add")


cpdef decode_operation(packed):
    limits = DECODE.scope["limits"]
    if type(packed) is not bytes or len(<bytes>packed) > <Py_ssize_t>limits.ENTRY_BYTES:
        return DECODE.python(packed)
    value = unpack_plain(data_of(packed), len(<bytes>packed))
    if type(value) is list and len(<list>value) == 4:
        machine, ident, submit_index, commands = value
        if type(machine) is str and type(ident) is bytes and type(submit_index) is int and type(commands) is list:
            if len(ident) == ID_BYTES and 0 < len(commands) <= <Py_ssize_t>limits.OPERATION_COMMANDS:
                return new_named_tuple(DECODE.scope["Operation"], (machine, ident, submit_index, commands))
    return DECODE.python(packed)


cpdef list entry_operations(command):
    if type(command) is bytes and 9 < len(<bytes>command) <= <Py_ssize_t>DECODE.scope["limits"].FRAME_BYTES:
        value = unpack_plain(data_of(command) + 9, len(<bytes>command) - 9)
        if type(value) is list:
            return [item for item in <list>value if type(item) is bytes]
    return OPERATIONS.python(command)


cdef class Ring:
    cdef public dict _results
    cdef public object _rows, floor
    cdef public Py_ssize_t _capacity, _held, _bytes


cdef bytes pack_results(list results):
    """The first attempts of an operation have one result in common."""
    cdef Py_ssize_t count = len(results)
    if not 16 <= count < 65_536:
        return pack(results)
    for result in results:
        if result is not results[0]:
            return pack(results)
    return bytes((0xDC, count >> 8, count & 255)) + pack(results[0]) * count


cpdef Ring_add(Ring self, index, dict new, tables):
    cdef list rows = [(ident, len(results), pack_results(results)) for ident, results in new.items()]
    cdef Py_ssize_t count = 0, size = 0
    cdef tuple row
    for row in rows:
        count += <Py_ssize_t>row[1]
        size += len(row[2])
    limits = KEEP.scope["limits"]
    if not rows or size > <Py_ssize_t>limits.ENTRY_RESULT_BYTES:
        return KEEP.python(self, index, new, tables)
    tables.put("ring", index.to_bytes(8), pack(rows))
    self._rows.append((index, b"".join(new), count))
    self._held += count
    self._bytes += size
    for row in rows:
        self._results[row[0]] = row[2]
    if self._held > self._capacity or self._bytes > <Py_ssize_t>limits.RING_BYTES:
        self._evict(tables)
