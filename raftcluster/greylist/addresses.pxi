# Counterparts of addresses.py.

cdef enum:
    PART_BYTES = 255  # SMTP allows no longer address or name. Python handles them all the same.

cdef Original SERVICE_OF = Original("service_of")
cdef Original SIMPLE_SENDER = Original("simple_sender")


cdef inline bint is_short(value) noexcept:
    return type(value) is str and len(<str>value) <= PART_BYTES


cpdef bytes simple_sender(sender):
    if not (is_short(sender) and is_ascii(sender)):
        return SIMPLE_SENDER.python(sender)
    cdef const uint8_t* text = PyUnicode_1BYTE_DATA(sender)
    cdef uint8_t[PART_BYTES] lower
    cdef uint8_t sign
    cdef Py_ssize_t at, size = len(<str>sender)
    # Of the current word: its letters and digits, and the hexadecimal signs at its end.
    cdef int letters = 0, digits = 0, hexadecimal = 0
    cdef bint is_mixed = False
    for at in range(size):
        sign = lower[at] = text[at] | 32 if c'A' <= text[at] <= c'Z' else text[at]
        if c'a' <= sign <= c'z':
            letters += 1
            is_mixed |= digits > 0
            hexadecimal = hexadecimal + 1 if sign <= c'f' else 0
        elif c'0' <= sign <= c'9' and letters:
            digits += 1
            hexadecimal += 1
        elif sign in b"-._@" and letters:
            if letters + digits > 7 and (is_mixed or letters > 16 or digits > 7 or hexadecimal >= 8):
                return b""
            letters = digits = hexadecimal = is_mixed = 0
        else:
            return b""
    return new_bytes(lower, size) if 0 < letters < size and not digits else b""


cdef bint is_identifier(const uint8_t* word, Py_ssize_t size) noexcept:
    """`_TOKEN` and `_RANDOM`"""
    if not 8 <= size < 24:
        return size >= 24
    cdef Py_ssize_t at, first_digit = size
    cdef int digits = 0, consonants = 0  # in a row
    cdef bint is_hexadecimal = True, is_mixed = False, lacks_vowels = False
    for at in range(size):
        if is_digit(word[at]):
            first_digit, digits, consonants = min(first_digit, at), digits + 1, 0
            if is_mixed or digits == 8:
                return True
        else:
            consonants = 0 if word[at] in b"aeiou" else consonants + 1
            is_mixed = digits > 0
            is_hexadecimal &= word[at] <= c'f'
            lacks_vowels |= consonants == 5
    return is_hexadecimal or (is_mixed and size >= 12) or (lacks_vowels and first_digit >= 17)


def service_of(sender):
    """Without `=` and a UUID in the local part, and with nothing to replace in the domain."""
    if type(sender) is not bytes or len(<bytes>sender) > PART_BYTES:
        return SERVICE_OF.python(sender)
    cdef const uint8_t* text = data_of(sender)
    cdef uint8_t[PART_BYTES] service
    cdef Py_ssize_t at, end, size = len(<bytes>sender), local = 0, made = 0, hyphens = 0, dots = 0
    for at in range(size):
        hyphens += text[at] == c'-'
        dots += text[at] == c'.'
        if text[at] == c'@':
            local, dots = at, 0
    if hyphens >= 4 or is_number(text, 0, local) or memchr(text, c'=', local):
        return SERVICE_OF.python(sender)
    end = word_end(text, local + 1, size)
    if dots > 1 and (text[end] != c'.' or is_identifier(text + local + 1, end - local - 1)):
        return SERVICE_OF.python(sender)
    at = 0
    while at < local:
        end = max(at + 1, word_end(text, at, local))
        if text[at] != c'#' and not is_identifier(text + at, end - at):
            memcpy(service + made, text + at, end - at)
            made += end - at
        elif made > 1 and service[made - 2] == c'#' and service[made - 1] in b"-._":
            made -= 1
        else:
            service[made] = c'#'
            made += 1
        at = end
    memcpy(service + made, text + local, size - local)
    return new_bytes(service, made + size - local)
