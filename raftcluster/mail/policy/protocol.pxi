# Native implementation of the request parser in protocol.py.

cdef enum:
    ATTRIBUTE_NAMES = 10


cdef bint find_attributes(bytes data, Py_ssize_t most_lines, const Span* names, Span* values) noexcept:
    """Fill in `values`, with NULL for a missing attribute. Return False unless `data` is one request without CR."""
    cdef const uint8_t* line = data_of(data)
    cdef const uint8_t* last = line + len(data) - 1
    cdef const uint8_t* end
    cdef const uint8_t* equals
    cdef int at
    if len(data) < 3 or last[0] != c'\n' or memchr(line, c'\r', len(data)):
        return False
    for at in range(ATTRIBUTE_NAMES):
        values[at].data = NULL
    for _ in range(most_lines):
        end = <const uint8_t*>memchr(line, c'\n', last - line)
        equals = <const uint8_t*>memchr(line, c'=', end - line) if end else NULL
        if equals == NULL or equals == line:
            return False
        for at in range(ATTRIBUTE_NAMES):
            if names[at].size == equals - line and memcmp(names[at].data, line, names[at].size) == 0:
                values[at].data, values[at].size = equals + 1, end - equals - 1
                break
        line = end + 1
        if line == last:
            return True
    return False


cdef attribute_text(Span value):
    return PyUnicode_DecodeUTF8(<const char*>value.data, value.size, "backslashreplace") if value.data else None


def parse_requests(list received not None, grammar):
    cdef Span names[ATTRIBUTE_NAMES]
    cdef Span values[ATTRIBUTE_NAMES]
    cdef Py_ssize_t at, most_bytes, most_lines
    cdef tuple known, texts
    cdef list requests = []
    new_tuple = getattr(tuple, "__new__")  # Cython would turn `tuple.__new__` into a call that ignores the class.
    known, most_bytes, most_lines, mail_type, access_policy, rcpt, outgoing, unknown, no_address = grammar
    for at in range(ATTRIBUTE_NAMES):
        names[at].data = <const uint8_t*>PyUnicode_AsUTF8AndSize(known[at], &names[at].size)
    for data in received:
        if type(data) is not bytes or len(data) > most_bytes or not find_attributes(data, most_lines, names, values):
            requests.append(None)
            continue
        texts = tuple([attribute_text(values[at]) for at in range(ATTRIBUTE_NAMES)])
        kind, state, user, context, client, name, sender, recipient, instance, helo = texts
        if kind == access_policy and state == rcpt and not user and context != outgoing and client and recipient:
            client, name = no_address if client == unknown else client, unknown if name == "" else name or ""
            fields = (client, name, sender or "", recipient, instance or None, False, False, helo or "", "")
            requests.append(new_tuple(mail_type, fields))
        else:
            requests.append({each: text for each, text in zip(known, texts) if text is not None})
    return requests
