# Counterparts of protocol.py.

from cpython.unicode cimport PyUnicode_DecodeUTF8

cdef Original WHOLE_REQUEST = Original("whole_request")
cdef Original TO_MAIL = Original("to_mail")

# The name and the value that each line had last, if in ASCII. Postfix keeps its order, and most values.
cdef list last_texts = [""] * 128


cdef str attribute_text(const uint8_t* data, Py_ssize_t size, Py_ssize_t place):
    place %= len(last_texts)
    cdef str text = <str>last_texts[place]
    if len(text) != size or memcmp(PyUnicode_1BYTE_DATA(text), data, size):
        text = PyUnicode_DecodeUTF8(<char*>data, size, "backslashreplace")
        if PyUnicode_IS_ASCII(text):
            last_texts[place] = text
    return text


def whole_request(bytes data not None):
    cdef Py_ssize_t number, size = len(data)
    cdef const uint8_t* line = data_of(data)
    cdef const uint8_t* last = line + size - 1
    cdef const uint8_t* end
    cdef const uint8_t* equals
    limits = WHOLE_REQUEST.scope["limits"]
    if not 2 < size <= <Py_ssize_t>limits.POLICY_LINE_BYTES or last[0] != c'\n' or memchr(line, c'\r', size):
        return None
    cdef dict attributes = {}
    for number in range(<Py_ssize_t>limits.POLICY_ATTRIBUTES):
        end = <const uint8_t*>memchr(line, c'\n', last - line)
        equals = <const uint8_t*>memchr(line, c'=', end - line) if end else NULL
        if equals == NULL or equals == line:
            return None
        attributes[attribute_text(line, equals - line, 2 * number)] = attribute_text(equals + 1, end - equals - 1, 2 * number + 1)
        line = end + 1
        if line == last:
            return attributes
    return None


def to_mail(attributes):
    if type(attributes) is not dict:
        return TO_MAIL.python(attributes)
    cdef dict given = attributes
    client, recipient = given.get("client_address"), given.get("recipient")
    if (
        given.get("request") != "smtpd_access_policy"
        or given.get("protocol_state") != "RCPT"
        or given.get("sasl_username")
        or given.get("policy_context")
        or not (client and recipient)
        or client == "unknown"
        or given.get("client_name") == ""
    ):
        return TO_MAIL.python(attributes)
    name, sender, instance = given.get("client_name", ""), given.get("sender", ""), given.get("instance") or None
    return new_named_tuple(
        TO_MAIL.scope["Mail"], (client, name, sender, recipient, instance, False, False, given.get("helo_name", ""), "")
    )
