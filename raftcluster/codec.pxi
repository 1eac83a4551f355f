# Counterparts of codec.py. msgpack needs three passes over an entry: for its claimed lengths, its values and its nesting. `unpack_plain` needs one.

cdef Original PACK = Original("pack")
cdef object UNUSUAL = object()


cpdef bytes pack(value):
    cdef list idle = PACK.scope["_idle_packers"]
    if not idle:
        return PACK.python(value)
    packer = idle.pop()
    cdef bytes packed = packer.pack(value)
    if len(packed) <= <Py_ssize_t>PACK.scope["PACKER_BYTES"]:
        idle.append(packer)
    return packed


cdef unpack_plain(const uint8_t* data, Py_ssize_t size):
    """One whole value of at most four levels, of lists, bytes, short ASCII texts and natural numbers; otherwise `UNUSUAL`."""
    cdef Span rest = Span(data, size)
    value = take_value(&rest, 4)
    return UNUSUAL if rest.size else value


cdef inline const uint8_t* take(Span* rest, uint64_t size) noexcept:
    """NULL if fewer bytes are left."""
    if size > <uint64_t>rest.size:
        return NULL
    rest.data += size
    rest.size -= size
    return rest.data - size


cdef take_value(Span* rest, int levels):
    cdef const uint8_t* data = take(rest, 1)
    if data == NULL:
        return UNUSUAL
    cdef uint8_t tag = data[0]
    if tag < 0x80:
        return tag
    if tag < 0x90:
        return UNUSUAL
    if tag < 0xA0:
        return take_list(rest, tag & 15, levels)
    if tag < 0xC0:
        return take_text(rest, tag & 31)
    if tag in (0xC0, 0xC2, 0xC3):
        return None if tag == 0xC0 else tag == 0xC3
    cdef int width = 2 if tag == 0xDC else 1 << (tag & 3)
    if tag not in (0xC4, 0xC5, 0xC6, 0xCC, 0xCD, 0xCE, 0xCF, 0xDC):
        return UNUSUAL
    data = take(rest, width)
    if data == NULL:
        return UNUSUAL
    cdef uint64_t number = read_number(data, width)
    if tag == 0xDC:
        return take_list(rest, number, levels)
    if tag >= 0xCC:
        return number
    data = take(rest, number)
    return UNUSUAL if data == NULL else <object>new_bytes(data, number)


cdef take_text(Span* rest, int size):
    cdef const uint8_t* data = take(rest, size)
    cdef int at
    if data == NULL:
        return UNUSUAL
    for at in range(size):
        if data[at] > 127:
            return UNUSUAL
    return (<const char*>data)[:size].decode("ascii")


cdef take_list(Span* rest, int count, int levels):
    cdef list items = []
    for _ in range(count):
        item = take_value(rest, levels - 1) if levels else UNUSUAL
        if item is UNUSUAL:
            return UNUSUAL
        items.append(item)
    return items
