# `Sieve` of stage1_screen.py. It contains no rules: it splits a mail into parts, and tests them as `SieveConditions` says.

from cpython.tuple cimport PyTuple_GetItem

cdef enum:
    MAILS_AHEAD = 4  # Prefetch distance for a mail's strings, in mails.
    FLAGS_MAX = 16  # More than `Mail` has fields.
    PART_BYTES = 255  # SMTP allows no longer address or name. Longer ones are left to Python.

cdef enum:  # Indexes of the first fields of `Mail`.
    CLIENT, CLIENT_NAME, SENDER, RECIPIENT, INSTANCE


cdef inline field(fields, Py_ssize_t at):
    """Return `fields[at]` of a named tuple. With the stable ABI, that expression would call `__getitem__`."""
    return <object>PyTuple_GetItem(fields, at)


cdef inline Span whole(bytes value) except *:
    cdef Py_ssize_t size = len(value)
    return Span(data_of(value), size)


cdef inline Span ascii_text(value) except *:
    """Return the bytes of an ASCII string, or an empty span for any other value."""
    cdef Span text = Span(<const uint8_t*>"", 0)
    if is_ascii(value):
        text.data = <const uint8_t*>PyUnicode_AsUTF8AndSize(value, &text.size)
    return text


cdef inline bint is_part(value) except -1:
    return (type(value) is str or type(value) is bytes) and len(value) <= PART_BYTES


cdef inline bint is_label(value) except -1:
    return value is None or (is_ascii(value) and len(<str>value) <= PART_BYTES)


cdef inline bint has_plain_fields(mail) except -1:
    """Return True if the fields of a `Mail` that go into its command have the usual types and lengths."""
    if type(field(mail, CLIENT)) is not str or not is_part(field(mail, CLIENT)):
        return False
    if not (is_part(field(mail, SENDER)) and is_part(field(mail, RECIPIENT))):
        return False
    return is_label(field(mail, CLIENT_NAME)) and is_label(field(mail, INSTANCE))


cdef inline bint is_numeral(uint8_t sign) noexcept:
    return c'0' <= sign <= c'9'


cdef int64_t read_ipv4(Span text) noexcept:
    """Return an IPv4 address as a number, or -1 unless the text is four octets without leading zeros."""
    cdef int64_t address = 0
    cdef int octet = -1, octets = 0
    cdef Py_ssize_t at
    for at in range(text.size + 1):
        if at < text.size and is_numeral(text.data[at]) and octet != 0:
            octet = max(octet, 0) * 10 + text.data[at] - c'0'
            if octet > 255:
                return -1
        elif (at == text.size or text.data[at] == c'.') and octet >= 0 and octets < 4:
            address, octet, octets = address << 8 | octet, -1, octets + 1
        else:
            return -1
    return address if octets == 4 else -1


cdef keep(dict parts, key, part, Py_ssize_t most):
    """Cache a part and return it. A full cache is cleared."""
    if len(parts) >= most:
        parts.clear()
    parts[key] = part
    return part


@cython.final
cdef class Sieve:
    cdef object conditions, mail_class
    cdef frozenset clients
    cdef bytes blocks
    cdef dict names, senders, recipients
    cdef int[FLAGS_MAX] flags
    cdef int flag_count, block_shift, kept
    cdef bint has_senders

    def __cinit__(self, conditions, mail_class, int block_shift, int kept):
        self.conditions = conditions
        self.mail_class = mail_class
        self.clients = conditions.clients
        self.blocks = conditions.blocks
        self.has_senders = conditions.has_senders
        self.block_shift = block_shift
        self.kept = kept
        self.names = {}
        self.senders = {}
        self.recipients = {}
        if len(conditions.flags) > FLAGS_MAX:
            raise OverflowError("there are too many flags")
        for flag in conditions.flags:
            self.flags[self.flag_count] = flag
            self.flag_count += 1

    def concerned(self, mails):
        cdef list places = []
        cdef Py_ssize_t place = 0, count = len(mails)
        for mail in mails:
            if place + MAILS_AHEAD < count:
                self.expect(mails[place + MAILS_AHEAD])
            if type(mail) is not self.mail_class or self.concerns(mail):
                places.append(place)
            place += 1
        return places

    cdef expect(self, mail):
        """Prefetch the client, the name and the addresses of a mail."""
        cdef Py_ssize_t at
        if type(mail) is self.mail_class:
            for at in range(RECIPIENT + 1):
                prefetch(PyTuple_GetItem(mail, at))
                prefetch(<const uint8_t*>PyTuple_GetItem(mail, at) + 64)

    cdef bint concerns(self, mail) except -1:
        cdef int at
        for at in range(self.flag_count):
            if field(mail, self.flags[at]):
                return True
        if not has_plain_fields(mail):
            return True
        if self.concerns_name(field(mail, CLIENT_NAME)) or self.concerns_client(field(mail, CLIENT)):
            return True
        if self.has_senders and self.concerns_sender(field(mail, SENDER)):
            return True
        recipient = field(mail, RECIPIENT)
        if (answer := self.recipients.get(recipient)) is None:
            answer = keep(self.recipients, recipient, self.conditions.concerns_recipient(recipient), self.kept)
        return answer

    cdef bint concerns_client(self, client) except -1:
        if self.clients and client in self.clients:
            return True
        cdef int64_t address = read_ipv4(ascii_text(client)), block = address >> self.block_shift
        if address >= 0 and not (block < len(self.blocks) and data_of(self.blocks)[block]):
            return False
        return self.conditions.concerns_client(client)

    cdef bint concerns_name(self, name) except -1:
        cdef Span text = ascii_text(name)
        cdef const uint8_t* dot = <const uint8_t*>memchr(text.data, c'.', text.size)
        if dot == NULL:
            dot = text.data
        ending = new_bytes(dot, text.data + text.size - dot)
        if (answer := self.names.get(ending)) is None:
            answer = keep(self.names, ending, self.conditions.concerns_names(ending.decode()), self.kept)
        return answer

    cdef bint concerns_sender(self, sender) except -1:
        cdef Span text = whole(sender) if type(sender) is bytes else ascii_text(sender)
        cdef Py_ssize_t at = text.size
        while at and text.data[at - 1] != c'@':
            at -= 1
        if not at:
            return True
        domain = new_bytes(text.data + at, text.size - at)
        if (answer := self.senders.get(domain)) is None:
            answer = keep(self.senders, domain, self.conditions.concerns_senders(domain), self.kept)
        return answer
