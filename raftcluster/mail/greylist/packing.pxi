# `CheckPacker` of packing.py. The comments name the Python functions whose results it must have.

from cpython.tuple cimport PyTuple_GetItem

cdef enum:
    MAILS_AHEAD = 4  # The texts of a mail are fetched from memory this many mails before they are read.
    SHAPE_NUMBERS = 3  # See `shape_of`.
    PART_BYTES = 255  # SMTP allows no longer address or name. Python takes them all the same.
    DIGEST_BYTES = 16


cdef struct Draft:
    Py_ssize_t size
    uint8_t[8192] data  # A few parts, which may grow when a character is escaped.


cdef inline uint8_t* reserve(Draft* draft, Py_ssize_t size) except NULL:
    if size > <Py_ssize_t>sizeof(draft.data) - draft.size:
        raise OverflowError("a check is longer than its buffer")
    draft.size += size
    return draft.data + draft.size - size


cdef inline int add_span(Draft* draft, Span part) except -1:
    memcpy(reserve(draft, part.size), part.data, part.size)


cdef int add_counted(Draft* draft, int width, Span first, Span second, Span third) except -1:
    """Append three parts, each preceded by its length in `width` bytes."""
    cdef Span[3] parts = [first, second, third]
    for at in range(3):
        write_number(reserve(draft, width), width, parts[at].size)
        add_span(draft, parts[at])


cdef int add_alias(Draft* command, bytes kind, bint is_triplet, Span client, Span sender, Span recipient) except -1:
    cdef Draft hashed
    cdef Span[3] parts = [client, sender, recipient]
    hashed.size = 0
    if is_triplet:
        add_counted(&hashed, 2, client, sender, recipient)
    else:
        add_span(&hashed, whole(kind))
        for at in range(3):
            reserve(&hashed, 1)[0] = c'\n'
            add_span(&hashed, parts[at])
    add_span(command, whole(kind))
    blake2b_16(reserve(command, DIGEST_BYTES), hashed.data, hashed.size)


cdef inline field(fields, Py_ssize_t at):
    """Return `fields[at]` of a named tuple. With the stable ABI, that expression would call `__getitem__`."""
    return <object>PyTuple_GetItem(fields, at)


cdef inline Span whole(bytes value) except *:
    cdef Py_ssize_t size = len(value)
    return Span(data_of(value), size)


cdef inline Span ascii_text(value) except *:
    """Return the bytes of a text in ASCII, or an empty span for any other value."""
    cdef Span text = Span(<const uint8_t*>"", 0)
    if is_ascii(value):
        text.data = <const uint8_t*>PyUnicode_AsUTF8AndSize(value, &text.size)
    return text


cdef inline bint is_part(value) except -1:
    return (type(value) is str or type(value) is bytes) and len(value) <= PART_BYTES


cdef inline bint is_label(value) except -1:
    return value is None or (is_ascii(value) and len(<str>value) <= PART_BYTES)


cdef inline bint is_numeral(uint8_t sign) noexcept:
    return c'0' <= sign <= c'9'


cdef inline Py_ssize_t token_end(const uint8_t* text, Py_ssize_t at, Py_ssize_t end) noexcept:
    """Return the end of the run of digits and small letters that begins at `at`."""
    while at < end and (is_numeral(text[at]) or c'a' <= text[at] <= c'z'):
        at += 1
    return at


cdef inline bint are_numerals(const uint8_t* text, Py_ssize_t at, Py_ssize_t end) noexcept:
    while at < end and is_numeral(text[at]):
        at += 1
    return at == end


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


cdef Span write_network(uint8_t* text, int64_t address, int prefix) noexcept:
    """Write the network of an IPv4 address as `network_of` does, which takes at most 19 bytes."""
    cdef int at, number, size = 0
    address = address >> 32 - prefix << 32 - prefix
    for at in range(5):
        number = address >> 24 - 8 * at & 255 if at < 4 else prefix
        if number >= 100:
            text[size], size = c'0' + number // 100, size + 1
        if number >= 10:
            text[size], size = c'0' + number // 10 % 10, size + 1
        text[size], text[size + 1], size = c'0' + number % 10, c'/' if at == 3 else c'.', size + 2
    return Span(text, size - 1)


cdef Span write_sender(uint8_t* normal, Span given) noexcept:
    """Write the result of `normal_sender`, which is no longer than the given address.

    The result is empty if the address has BATV or SRS, or if `plain_sender` might give another form.
    """
    cdef uint8_t[PART_BYTES] text
    cdef uint8_t sign
    cdef Py_ssize_t at, end, size = given.size, domain = 0, plus = size, equals = size, made = 0
    for at in range(size):
        sign = given.data[at]
        if not 32 <= sign < 127 or (sign == c'=' and plus == size) or (sign == c'-' and at and text[at - 1] == c'-'):
            return Span(normal, 0)
        text[at] = sign | 32 if c'A' <= sign <= c'Z' else sign
        if sign == c'@':
            domain, equals = at, size
        elif sign == c'+':
            plus = min(plus, at)
        elif sign == c'=':
            equals = at
    cdef Py_ssize_t local = min(plus, domain)
    if not local or equals < size or (local == 4 and not memcmp(text, b"srs", 3)):
        return Span(normal, 0)
    at = 0
    while at < local:
        end = max(at + 1, token_end(text, at, local))
        if end - at < local and are_numerals(text, at, end):
            at, text[end - 1] = end - 1, c'#'
        memcpy(normal + made, text + at, end - at)
        at, made = end, made + end - at
    while text[size - 1] == c'.':
        size -= 1
    memcpy(normal + made, text + domain, size - domain)
    return Span(normal, made + size - domain)


cdef bint is_identifier(const uint8_t* word, Py_ssize_t size) noexcept:
    """Return True if a word matches both `_TOKEN` and `_RANDOM` of addresses.py."""
    if not 8 <= size < 24:
        return size >= 24
    cdef Py_ssize_t at, first_digit = size
    cdef int digits = 0, consonants = 0  # in a row
    cdef bint is_hexadecimal = True, is_mixed = False, lacks_vowels = False
    for at in range(size):
        if is_numeral(word[at]):
            first_digit, digits, consonants = min(first_digit, at), digits + 1, 0
            if is_mixed or digits == 8:
                return True
        else:
            consonants = 0 if word[at] in b"aeiou" else consonants + 1
            is_mixed = digits > 0
            is_hexadecimal &= word[at] <= c'f'
            lacks_vowels |= consonants == 5
    return is_hexadecimal or (is_mixed and size >= 12) or (lacks_vowels and first_digit >= 17)


cdef Span write_service(uint8_t* service, Span sender) noexcept:
    """Write what `service_of` returns for a result of `write_sender`.

    The result is empty if the sender is empty, may have a UUID, or has something to replace in its domain.
    """
    cdef const uint8_t* text = sender.data
    cdef Py_ssize_t at, end, size = sender.size, local = 0, made = 0, hyphens = 0, dots = 0
    for at in range(size):
        hyphens += text[at] == c'-'
        dots += text[at] == c'.'
        if text[at] == c'@':
            local, dots = at, 0
    if hyphens >= 4 or are_numerals(text, 0, local):
        return Span(service, 0)
    end = token_end(text, local + 1, size)
    if dots > 1 and (text[end] != c'.' or is_identifier(text + local + 1, end - local - 1)):
        return Span(service, 0)
    at = 0
    while at < local:
        end = max(at + 1, token_end(text, at, local))
        if text[at] != c'#' and not is_identifier(text + at, end - at):
            memcpy(service + made, text + at, end - at)
            made += end - at
        elif made > 1 and service[made - 2] == c'#' and service[made - 1] in b"-._":
            made -= 1
        else:
            service[made], made = c'#', made + 1
        at = end
    memcpy(service + made, text + local, size - local)
    return Span(service, made + size - local)


cdef bytes shape_of(name):
    """Return the name with 0 for each digit of its first label, or None unless that label has several numbers.

    A provider generates countless names such as `host-1-2-3.example.net`, but they have few shapes. `client_names`
    treats all digits alike, except in public suffixes. The only ones of those that begin with such a label are in
    Punycode, so a label with two hyphens in a row has no shape.
    """
    cdef Span text = ascii_text(name)
    cdef uint8_t[PART_BYTES] shape
    cdef Py_ssize_t at = 0
    cdef int numbers = 0
    memcpy(shape, text.data, text.size)
    while at < text.size and shape[at] != c'.':
        if is_numeral(shape[at]):
            numbers += not (at and shape[at - 1] == c'0')
            shape[at] = c'0'
        elif at and shape[at] == c'-' and shape[at - 1] == c'-':
            return None
        at += 1
    return new_bytes(shape, text.size) if numbers >= SHAPE_NUMBERS else None


@cython.final
cdef class CheckPacker:
    cdef object screen, mail_class, has_sender, has_name, client_key
    cdef bytes node_id, node, blocks, attempt, known_sender, correspondent, any_network, spf_pool
    cdef dict networks, names, shapes, recipients
    cdef uint64_t revision
    cdef int prefix, block_shift, kept, null_flag, hashed_flag, client_flag, aliased_flag, access_line_flag
    cdef bint auto_allow, privacy, has_aliases, pools, senders, by_domain, correspondents

    def __cinit__(self, str node_id not None, bytes node not None, screen, constants):
        current, settings = screen.current, screen.current.settings
        self.mail_class, flags, kinds, self.any_network, self.spf_pool, self.client_key = constants[:6]
        self.block_shift, self.kept, self.privacy = constants.block_shift, constants.kept, settings.privacy
        self.null_flag, self.hashed_flag, self.client_flag, self.aliased_flag, self.access_line_flag = flags
        self.attempt, self.known_sender, self.correspondent = kinds
        self.node_id, self.node, self.screen, self.blocks = node_id.encode(), node, screen, screen.index.blocks
        self.has_sender = screen.index.has_sender if screen.index.has_senders else None
        self.has_name = screen.index.has_name if screen.index.has_names else None
        self.networks, self.names, self.recipients = {}, {}, {}
        self.shapes = {}
        self.revision, self.auto_allow, self.has_aliases = current.revision, current.auto_allow, current.has_aliases
        self.prefix, self.pools, self.correspondents = settings.network4, settings.pools, settings.correspondents
        self.senders, self.by_domain = settings.known_senders != "none", settings.known_senders == "domain"

    def pack(self, mails, pools, allow):
        cdef list commands = [], ids = []
        cdef Py_ssize_t count = len(mails)
        for mail in mails:
            if len(commands) + MAILS_AHEAD < count:
                self.expect(mails[len(commands) + MAILS_AHEAD])
            command = self.command_of(<tuple>mail, pools[len(commands)], allow, ids) if type(mail) is self.mail_class else None
            commands.append(command)
            if command is None:
                ids.append(None)
        return commands, ids

    cdef expect(self, mail):
        """Have the processor fetch the client, the name and the addresses of a mail."""
        cdef Py_ssize_t at
        if type(mail) is self.mail_class:
            for at in range(4):
                prefetch(PyTuple_GetItem(mail, at))
                prefetch(<const uint8_t*>PyTuple_GetItem(mail, at) + 64)

    cdef keep(self, dict parts, key, part):
        if len(parts) >= self.kept:
            parts.clear()
        parts[key] = part
        return part

    cdef tuple name_of(self, name, client):
        """Return the result of `Screen.name`, cached by the name's shape, by the name, or by name and client."""
        cdef bytes shape = shape_of(name)
        if shape is not None and (part := self.shapes.get(shape)) is not None:
            return None if self.has_name is not None and self.has_name(name) else part
        if (part := self.names.get(name, self)) is self and (part := self.names.get((name, client), self)) is self:
            part = self.screen.name(name, client)
            if shape is not None and part is not None and part[2] and not part[0]:  # A pool may have the digits.
                return self.keep(self.shapes, shape, part)
            self.keep(self.names, name if part is None or part[2] else (name, client), part)
        return part

    cdef bytes command_of(self, tuple mail, pool, allow, list ids):
        """Return the command that `CheckRequest` would make, and append its id. None leaves the mail to Python."""
        client = field(mail, 0)
        name = field(mail, 1)
        given = field(mail, 2)
        recipient = field(mail, 3)
        instance = field(mail, 4)
        authenticated = field(mail, 5)
        spf_pass = field(mail, 6)
        own_pool = field(mail, 8)
        if authenticated or spf_pass or own_pool or type(client) is not str or not (is_part(given) and is_part(recipient)):
            return None
        if not (is_label(name) and is_label(instance) and is_label(pool)):
            return None
        if (forms := self.recipients.get(recipient, self)) is self:
            forms = self.keep(self.recipients, recipient, self.screen.recipient(recipient))
        cdef uint8_t[PART_BYTES] network_text, sender_text, service_text
        cdef Span network, sender, plain, service
        cdef int64_t address = read_ipv4(ascii_text(client)), block = address >> self.block_shift
        if address >= 0 and not (block < len(self.blocks) and data_of(self.blocks)[block]):
            network = write_network(network_text, address, self.prefix)
        else:
            if (written := self.networks.get(client, self)) is self and is_part(client):
                written = self.keep(self.networks, client, self.screen.network(client))
            if type(written) is not bytes:
                return None
            network = whole(written)
        if forms is None or (host := self.name_of(name, client)) is None:
            return None
        sender = plain = write_sender(sender_text, whole(given) if type(given) is bytes else ascii_text(given))
        service = write_service(service_text, sender)
        cdef bint has_spellings = field(forms, 4)
        if given and not service.size or self.has_sender is not None and self.has_sender(sender.data[: sender.size]):
            if (senders := self.screen.sender(given)) is None:
                return None
            normal, in_ascii, masked = senders
            sender, plain, service = whole(normal), whole(in_ascii), whole(masked)
            has_spellings = has_spellings or in_ascii != normal or b"xn--" in in_ascii
        cdef Draft command
        cdef uint8_t[DIGEST_BYTES] digest
        cdef Span mailbox = whole(field(forms, 0))
        command.size = 0
        if instance:
            add_counted(&command, 4, whole(self.node_id), ascii_text(instance), mailbox)
            blake2b_16(digest, command.data, command.size)
            command.size = 0
        write_number(reserve(&command, 8), 8, self.revision)
        cdef uint8_t* key = reserve(&command, DIGEST_BYTES)
        add_span(&command, whole(self.node))
        cdef uint8_t* flags = reserve(&command, 1)
        flags[0] = 0 if sender.size else self.null_flag
        if self.auto_allow and allow is not None and allow(network.data[: network.size]):
            flags[0] |= self.client_flag
        add_counted(&command, 2, network, sender, mailbox)
        blake2b_16(key, flags + 1, command.data + command.size - flags - 1)
        if self.privacy:
            flags[0], command.size = flags[0] | self.hashed_flag, flags + 1 - command.data
            hashed = self.client_key(network.data[: network.size])
            add_span(&command, whole(hashed))
        cdef Py_ssize_t triplet_end = command.size
        if self.has_aliases:
            may_pass = sender.size > 0 and bool(host[0] or pool or not name)
            self.add_aliases(&command, network, host[0], pool, plain, service, <tuple>forms, may_pass, has_spellings)
            if host[1] or command.size > triplet_end:
                flags[0] |= self.aliased_flag | (self.access_line_flag if host[1] else 0)
                triplet_end = command.size - triplet_end
                reserve(&command, 1)[0] = triplet_end
        ids.append(new_bytes(digest, DIGEST_BYTES) if instance else None)
        return new_bytes(command.data, command.size)

    cdef add_aliases(
        self, Draft* command, Span network, bytes pool, spf_pool, Span sender, Span service, tuple forms,
        bint may_pass, bint has_spellings,
    ):
        """Append the aliases that `CheckRequest._aliases` would make."""
        cdef Span[2] clients
        cdef Draft named
        cdef Py_ssize_t at, count = 1
        clients[0] = whole(pool) if pool and self.pools else network
        if spf_pool and self.pools:
            named.size = 0
            add_span(&named, whole(self.spf_pool))
            add_span(&named, ascii_text(spf_pool))
            clients[1], count = Span(&named.data[0], named.size), 2
        if self.by_domain:
            at = service.size
            while at and service.data[at - 1] != c'@':
                at -= 1
            service = Span(service.data + at, service.size - at)
        for at in range(count):
            if has_spellings or clients[at].data != network.data:
                add_alias(command, self.attempt, False, clients[at], sender, whole(field(forms, 1)))
            if may_pass and self.senders:
                add_alias(command, self.known_sender, False, clients[at], service, whole(field(forms, 2)))
        if may_pass and self.correspondents:
            add_alias(command, self.correspondent, True, whole(self.any_network), sender, whole(field(forms, 3)))
