# The fields of a `CheckRequest` for a mail of short texts, without former network widths and without a pool from SPF.

cdef enum:  # See check.py.
    NULL_SENDER = 1
    HASHED = 2
    CLIENT = 4
    ALIASED = 16
    ACCESS_LINE = 64
    CHECK_HEAD = 33
    NODE_BYTES = 8
    ALIAS_BYTES = 17
    RESULT_BYTES = 26


cdef struct Buffer:
    Py_ssize_t size
    uint8_t[8192] data  # A few parts, each at most `PART_BYTES` signs of four bytes.


cdef inline uint8_t* reserve(Buffer* buffer, Py_ssize_t size) except NULL:
    if buffer.size + size > <Py_ssize_t>sizeof(buffer.data):
        raise OverflowError("a check is longer than its buffer")
    buffer.size += size
    return buffer.data + buffer.size - size


cdef inline int add(Buffer* buffer, bytes part) except -1:
    memcpy(reserve(buffer, len(part)), data_of(part), len(part))


cdef inline int add_counted(Buffer* buffer, int width, bytes part) except -1:
    write_number(reserve(buffer, width), width, len(part))
    add(buffer, part)


cdef int add_three(Buffer* buffer, int width, bytes first, bytes second, bytes third) except -1:
    """Each part after its length, which has `width` bytes."""
    add_counted(buffer, width, first)
    add_counted(buffer, width, second)
    add_counted(buffer, width, third)


cdef int add_alias(Buffer* command, bytes kind, bytes client, bytes sender, bytes recipient) except -1:
    cdef Buffer hashed
    hashed.size = 0
    if kind == b"c":
        add_three(&hashed, 2, client, sender, recipient)
    else:
        add(&hashed, kind)
        for part in (client, sender, recipient):
            reserve(&hashed, 1)[0] = c'\n'
            add(&hashed, part)
    add(command, kind)
    blake2b_16(reserve(command, KEY_BYTES), hashed.data, hashed.size)


@cython.final
cdef class Terms:
    """The values that each check reads of a `SettingsRevision`, and the functions of request.py."""

    cdef object current, network4, network6, request_class, recipient_forms, network_of, pool_of
    cdef dict scope
    cdef uint64_t revision
    cdef bint is_usual, is_for_cluster, falls_back_to_local
    cdef bint auto_allow, privacy, has_aliases, pools, senders, by_domain, correspondents

    def __init__(self, current, request_class):
        settings = current.settings
        self.current, self.revision, self.request_class = current, current.revision, request_class
        self.network4, self.network6 = settings.network4, settings.network6
        self.is_usual = not current.is_selective and not current.former_widths
        self.is_for_cluster = current.replicate and not settings.inherited
        self.falls_back_to_local = settings.on_unavailable == "local"
        self.auto_allow, self.privacy, self.has_aliases = current.auto_allow, settings.privacy, current.has_aliases
        self.pools, self.correspondents = settings.pools, settings.correspondents
        self.senders, self.by_domain = settings.known_senders != "none", settings.known_senders == "domain"
        scope = self.scope = request_class.renew.__globals__
        self.recipient_forms, self.network_of, self.pool_of = scope["recipient_forms"], scope["network_of"], scope["pool_of"]


cdef class Request:
    cdef Terms terms
    cdef object allowed_clients
    cdef tuple mail, forms
    cdef bytes node, simple, sender, recipient, id, network, key, command
    cdef Py_ssize_t rest_end
    cdef bint hinted, is_access_line

    cdef make(self, str node_id):
        """`CheckRequest.__init__`"""
        cdef Terms terms = self.terms
        cdef Buffer command
        client, sender, instance = self.mail[0], self.mail[2], self.mail[4]
        self.simple = simple_sender(sender)
        self.sender = self.simple or terms.scope["normal_sender"](sender)
        self.forms = <tuple>terms.recipient_forms(self.mail[3])
        self.recipient = self.forms[0]
        if instance:
            command.size = 0
            add_three(&command, 4, node_id.encode(), (<str>instance).encode("utf-8", "surrogatepass"), self.recipient)
            self.id = hash_key(command.data, command.size)
        self.network = terms.network_of(client, terms.network4, terms.network6)
        self.hinted = terms.auto_allow and self.allowed_clients._keys and self.allowed_clients.allow(self.network)
        command.size = CHECK_HEAD
        add_three(&command, 2, self.network, self.sender, self.recipient)
        self.key = hash_key(command.data + CHECK_HEAD, command.size - CHECK_HEAD)
        cdef uint8_t flags = (0 if self.sender else NULL_SENDER) | (CLIENT if self.hinted else 0)
        if terms.privacy:
            flags, command.size = flags | HASHED, CHECK_HEAD
            add(&command, terms.scope["client_key"](self.network))
        self.rest_end = command.size
        if terms.has_aliases:
            self.add_aliases(&command)
        cdef uint8_t alias_bytes = command.size - self.rest_end
        if alias_bytes or self.is_access_line:
            flags |= ALIASED | (ACCESS_LINE if self.is_access_line else 0)
            reserve(&command, 1)[0] = alias_bytes
        write_number(command.data, 8, terms.revision)
        memcpy(command.data + 8, data_of(self.key), KEY_BYTES)
        memcpy(command.data + 8 + KEY_BYTES, data_of(self.node), NODE_BYTES)
        command.data[CHECK_HEAD - 1] = flags
        self.command = new_bytes(command.data, command.size)

    cdef add_aliases(self, Buffer* command):
        """`CheckRequest._aliases`"""
        cdef Terms terms = self.terms
        name = self.mail[1]
        cdef str pool = terms.pool_of(name, self.mail[0]) if name else ""
        self.is_access_line = name and not pool and terms.scope["must_wait_longer"](name)
        cdef bint may_pass = self.sender and (pool or not name), has_spellings = self.forms[4]
        cdef bytes sender = self.sender, service = self.sender
        if not self.simple:
            if not is_ascii(self.mail[2]) or "=" in <str>self.mail[2]:
                sender = terms.scope["plain_sender"](self.mail[2], sender)
            service = terms.scope["service_of"](sender) if may_pass else sender
            has_spellings = has_spellings or sender != self.sender or sender.count(b"xn--")
        cdef bytes client = pool.encode() if pool and terms.pools else self.network
        if has_spellings or client is not self.network:
            add_alias(command, b"a", client, sender, self.forms[1])
        if may_pass and terms.senders:
            add_alias(command, b"s", client, service.rpartition(b"@")[2] if terms.by_domain else service, self.forms[2])
        if may_pass and terms.correspondents:
            add_alias(command, b"c", b"*", sender, self.forms[3])

    cdef to_python(self):
        """The `CheckRequest`."""
        made = object.__new__(self.terms.request_class)
        made._node, made._allow, made.mail, made._must_wait = self.node, self.allowed_clients.allow, self.mail, False
        made.client, made._simple, made.sender, made._forms = self.mail[0], self.simple, self.sender, self.forms
        made.recipient, made.instance, made.id, made.operation = self.recipient, self.mail[4], self.id, self.id
        made.current, made.hinted, made.network = self.terms.current, self.hinted, self.network
        made.triplet = b"" if self.terms.privacy else self.command[CHECK_HEAD : self.rest_end]
        made.key, made.aliases, made.command = self.key, self.command[self.rest_end : -1], self.command
        made.is_access_line = self.is_access_line
        return made
