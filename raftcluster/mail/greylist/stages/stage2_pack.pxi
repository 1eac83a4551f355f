# `CheckPacker` of stage2_pack.py. The comments name the Python functions whose results it must match.
# It reads the fields of a mail with the functions of stage1_screen.pxi.

cdef extern from "string.h":
    void* memmem(const void* text, size_t text_size, const void* word, size_t word_size)

cdef enum:
    SHAPE_NUMBERS = 3  # See `shape_of`.
    DIGEST_BYTES = 16
    NETWORKS_MAX = 8  # Maximum number of networks per client, under the current and earlier prefix lengths.
    IPV4_NETWORK_BYTES = 20

cdef enum:  # Field indexes of `Findings`.
    SPF_POOL, MUST_WAIT, REQUEST_ID, IS_REPETITION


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


cdef inline Py_ssize_t token_end(const uint8_t* text, Py_ssize_t at, Py_ssize_t end) noexcept:
    """Return the end of the run of digits and lowercase letters that starts at `at`."""
    while at < end and (is_numeral(text[at]) or c'a' <= text[at] <= c'z'):
        at += 1
    return at


cdef inline bint are_numerals(const uint8_t* text, Py_ssize_t at, Py_ssize_t end) noexcept:
    while at < end and is_numeral(text[at]):
        at += 1
    return at == end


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


cdef bint may_have_tag(const uint8_t* text, Py_ssize_t size) noexcept:
    """Return False if an address in lower case has no tag of BATV or SRS, and no identifier as Salesforce writes it."""
    if memchr(text, c'=', size) == NULL:
        return False
    if memmem(text, size, b"prvs", 4) or memmem(text, size, b"btv1", 4):
        return True
    return memmem(text, size, b"srs", 3) != NULL or memmem(text, size, b"__", 2) != NULL


cdef Span write_sender(uint8_t* normal, Span given) noexcept:
    """Write the result of `normal_sender`, which is no longer than the given address.

    The result is empty if the address may have a tag, or if `plain_sender` might give another form.
    """
    cdef uint8_t[PART_BYTES] text
    cdef uint8_t sign
    cdef Py_ssize_t at, end, size = given.size, domain = 0, plus = size, made = 0
    for at in range(size):
        sign = given.data[at]
        if not 32 <= sign < 127 or (sign == c'-' and at and text[at - 1] == c'-'):
            return Span(normal, 0)
        text[at] = sign | 32 if c'A' <= sign <= c'Z' else sign
        if sign == c'@':
            domain = at
        elif sign == c'+':
            plus = min(plus, at)
    cdef Py_ssize_t local = min(plus, domain)
    if not local or may_have_tag(text, size):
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
    """Return True if a word matches both `_TOKEN` and `_RANDOM` of envelope/addresses.py."""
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
        dots += text[at] == c'.'
        if text[at] == c'@':
            local, dots = at, 0
    for at in range(local):
        hyphens += text[at] == c'-'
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
        elif made > 1 and service[made - 2] == c'#' and service[made - 1] in b"-._=":
            made -= 1
        else:
            service[made], made = c'#', made + 1
        at = end
    memcpy(service + made, text + local, size - local)
    return Span(service, made + size - local)


cdef bytes shape_of(name):
    """Return the name with 0 for each digit of its first label, or None unless that label has several numbers.

    A provider generates countless names such as `host-1-2-3.example.net`, but they have few shapes. `envelope.client_names`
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
    cdef object parts, mail_class, client_key
    cdef bytes node_id, node, attempt, known_sender, correspondent, former, any_network, spf_pool
    cdef dict networks, names, shapes, recipients
    cdef uint64_t revision
    cdef int[NETWORKS_MAX] prefixes  # The distinct IPv4 prefix lengths, the current one first.
    cdef int prefix_count, kept, null_flag, hashed_flag, client_flag, aliased_flag, access_line_flag
    cdef bint auto_allow, privacy, has_aliases, pools, senders, by_domain, correspondents

    def __cinit__(self, str node_id not None, bytes node not None, parts, constants):
        current, settings = parts.current, parts.current.settings
        self.mail_class, flags, kinds, self.any_network, self.spf_pool, self.client_key, self.kept = constants
        self.null_flag, self.hashed_flag, self.client_flag, self.aliased_flag, self.access_line_flag = flags
        self.attempt, self.known_sender, self.correspondent, self.former = kinds
        self.node_id, self.node, self.parts = node_id.encode(), node, parts
        self.networks, self.names, self.shapes, self.recipients = {}, {}, {}, {}
        self.revision, self.auto_allow, self.has_aliases = current.revision, current.auto_allow, current.has_aliases
        self.privacy, self.pools, self.correspondents = settings.privacy, settings.pools, settings.correspondents
        self.senders, self.by_domain = settings.known_senders != "none", settings.known_senders == "domain"
        if len(parts.widths) > NETWORKS_MAX:
            raise OverflowError("there are too many widths of networks")
        for prefix in dict.fromkeys([four for four, _ in parts.widths]):
            self.prefixes[self.prefix_count] = prefix
            self.prefix_count += 1

    def pack(self, mails, findings, allow):
        cdef list commands = [], ids = []
        for mail in mails:
            command = None
            if type(mail) is self.mail_class and has_plain_fields(mail):
                command = self.command_of(mail, findings[len(commands)], allow if self.auto_allow else None, ids)
            commands.append(command)
            if command is None:
                ids.append(None)
        return commands, ids

    cdef tuple name_of(self, name, client):
        """Return the result of `Parts.name`, cached by the name's shape, by the name, or by name and client."""
        cdef bytes shape = shape_of(name)
        if shape is not None and (part := self.shapes.get(shape)) is not None:
            return part
        if (part := self.names.get(name)) is None and (part := self.names.get((name, client))) is None:
            part = self.parts.name(name, client)
            if shape is not None and part[2] and not part[0]:  # A pool may have the digits.
                return keep(self.shapes, shape, part, self.kept)
            keep(self.names, name if part[2] else (name, client), part, self.kept)
        return part

    cdef int read_networks(self, client, Span* networks, Draft* texts) except -1:
        """Find the networks that `Parts.networks` names, and return their number. Their bytes go into `texts`."""
        cdef int64_t address = read_ipv4(ascii_text(client))
        cdef Py_ssize_t at, begin = 0
        cdef int count = 0
        texts.size = 0
        if address >= 0:
            for at in range(self.prefix_count):
                networks[at] = write_network(reserve(texts, IPV4_NETWORK_BYTES), address, self.prefixes[at])
            return self.prefix_count
        if (written := self.networks.get(client)) is None:
            written = keep(self.networks, client, self.parts.networks(client), self.kept)
        add_span(texts, whole(written))
        for at in range(texts.size + 1):
            if count < NETWORKS_MAX and (at == texts.size or texts.data[at] == c' '):
                networks[count] = Span(&texts.data[begin], at - begin)
                count += 1
                begin = at + 1
        return count

    cdef bytes command_of(self, mail, findings, allow, list ids):
        """Return the command that `CheckRequest` would build, and append its id. None leaves the mail to Python."""
        client = field(mail, CLIENT)
        name = field(mail, CLIENT_NAME)
        given = field(mail, SENDER)
        recipient = field(mail, RECIPIENT)
        instance = field(mail, INSTANCE)
        pool = field(findings, SPF_POOL)
        cdef bint must_wait = field(findings, MUST_WAIT)
        if field(findings, IS_REPETITION) or not is_label(pool):
            return None

        if (forms := self.recipients.get(recipient)) is None:
            forms = keep(self.recipients, recipient, self.parts.recipient(recipient), self.kept)
        host = self.name_of(name, client)
        cdef Draft network_texts
        cdef Span[NETWORKS_MAX] networks
        cdef int at, chosen = 0, count = self.read_networks(client, networks, &network_texts)
        cdef bint is_hinted = False
        if allow is not None and not must_wait:
            for at in range(count):
                if allow(networks[at].data[: networks[at].size]):
                    chosen, is_hinted = at, True
                    break
        cdef Span network = networks[chosen]

        cdef uint8_t[PART_BYTES] sender_text, service_text
        cdef Span sender, plain, service
        sender = plain = write_sender(sender_text, whole(given) if type(given) is bytes else ascii_text(given))
        service = write_service(service_text, sender)
        cdef bint has_spellings = field(forms, 4)
        if given and not service.size:
            normal, in_ascii, masked = self.parts.sender(given)
            sender, plain, service = whole(normal), whole(in_ascii), whole(masked)
            has_spellings = has_spellings or in_ascii != normal or b"xn--" in in_ascii

        cdef Draft command
        cdef uint8_t[DIGEST_BYTES] digest
        cdef Span mailbox = whole(field(forms, 0))
        command.size = 0
        request_id = field(findings, REQUEST_ID)
        if request_id is None and instance:
            add_counted(&command, 4, whole(self.node_id), ascii_text(instance), mailbox)
            blake2b_16(digest, command.data, command.size)
            request_id = new_bytes(digest, DIGEST_BYTES)
            command.size = 0

        write_number(reserve(&command, 8), 8, self.revision)
        cdef uint8_t* key = reserve(&command, DIGEST_BYTES)
        add_span(&command, whole(self.node))
        cdef uint8_t* flags = reserve(&command, 1)
        flags[0] = (0 if sender.size else self.null_flag) | (self.client_flag if is_hinted else 0)
        add_counted(&command, 2, network, sender, mailbox)
        blake2b_16(key, flags + 1, command.data + command.size - flags - 1)
        if self.privacy:
            flags[0], command.size = flags[0] | self.hashed_flag, flags + 1 - command.data
            hashed = self.client_key(network.data[: network.size])
            add_span(&command, whole(hashed))
        cdef Py_ssize_t triplet_end = command.size
        if self.has_aliases:
            for at in range(count):
                if at != chosen:
                    add_alias(&command, self.former, True, networks[at], sender, mailbox)
            may_pass = sender.size > 0 and not must_wait and bool(host[0] or pool or not name)
            self.add_aliases(&command, network, host[0], pool, plain, service, <tuple>forms, may_pass, has_spellings)
            if host[1] or command.size > triplet_end:
                flags[0] |= self.aliased_flag | (self.access_line_flag if host[1] else 0)
                triplet_end = command.size - triplet_end
                reserve(&command, 1)[0] = triplet_end
        ids.append(request_id)
        return new_bytes(command.data, command.size)

    cdef add_aliases(
        self, Draft* command, Span network, bytes pool, spf_pool, Span sender, Span service, tuple forms,
        bint may_pass, bint has_spellings,
    ):
        """Append the aliases that `CheckRequest._aliases` would build."""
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
