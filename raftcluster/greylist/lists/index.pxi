# The proof that `ListIndex.rule` finds no entry about a mail. False where it must be asked.

cdef enum:
    BLOCK_SHIFT = 12
    PLAIN_CLIENTS = 1024


cdef bint is_unlisted(index, client, name, sender, recipient) except -1:
    if recipient not in <set>index._plain_recipients or not lacks_address(index._senders, sender):
        return False
    cdef dict plain = index._plain_clients
    if plain.get(client, 0) == name:
        return True
    if not (lacks_client(index._client.__self__, client) and lacks_name(index._name.__self__, name)):
        return False
    if len(plain) >= PLAIN_CLIENTS:
        plain.clear()
    plain[client] = name
    return True


cdef bint lacks_client(networks, client) except -1:
    cdef int64_t address = parse_ipv4(client)
    cdef bytearray blocks = networks._blocks
    if address < 0 or networks._everybody is not None:
        return False
    return not blocks or not blocks[address >> BLOCK_SHIFT]


cdef bint lacks_address(texts, address) except -1:
    return texts._is_empty or texts.find_address(address) is None


cdef bint lacks_name(texts, name) except -1:
    if texts._is_empty:
        return True
    if not is_ascii(name) or not name:
        return False
    cdef const uint8_t* text = PyUnicode_1BYTE_DATA(name)
    cdef Py_ssize_t at, size = len(<str>name)
    cdef dict domains = texts._domains
    expressions = texts._set
    if text[size - 1] == c'.' or name in texts._literals:
        return False
    for at in range(size):
        if c'A' <= text[at] <= c'Z' or (text[at] == c'.' and (<str>name)[at + 1 :] in domains):
            return False
    return expressions is None or not name.endswith(expressions.endings)
