# Native implementation of batch_io.py.

cimport libc.errno
cimport libc.string

cdef extern from "sys/socket.h" nogil:
    Py_ssize_t receive_bytes "recv"(int, void*, size_t, int)
    Py_ssize_t send_bytes "send"(int, const void*, size_t, int)
    int WITHOUT_SIGPIPE "MSG_NOSIGNAL"

cdef struct Transfer:
    int descriptor, error
    uint8_t* data
    Py_ssize_t size


cdef transfer_error(Transfer* transfer):
    return OSError(transfer.error, libc.string.strerror(transfer.error).decode("utf-8", "replace"))


def receive_from_each(list sockets not None, unsigned short most):
    cdef Py_ssize_t at, count = len(sockets)
    cdef bytes memory = new_bytes(NULL, count * (sizeof(Transfer) + most))
    cdef Transfer* batch = <Transfer*>data_of(memory)
    for at in range(count):
        batch[at].descriptor, batch[at].data = sockets[at].fileno(), <uint8_t*>(batch + count) + at * most
    with nogil:
        for at in range(count):
            batch[at].size = receive_bytes(batch[at].descriptor, batch[at].data, most, 0)
            batch[at].error = libc.errno.errno
    return [transfer_error(batch + at) if batch[at].size < 0 else new_bytes(batch[at].data, batch[at].size) for at in range(count)]


def send_to_each(list sockets not None, list messages not None):
    cdef tuple held = tuple(messages)  # Other threads run during the calls.
    cdef Py_ssize_t at, count = len(sockets)
    cdef bytes data, memory = new_bytes(NULL, count * sizeof(Transfer))
    cdef Transfer* batch = <Transfer*>data_of(memory)
    for at in range(count):
        data = held[at]
        batch[at].descriptor, batch[at].size, batch[at].data = sockets[at].fileno(), len(data), data_of(data)
    with nogil:
        for at in range(count):
            batch[at].size = send_bytes(batch[at].descriptor, batch[at].data, batch[at].size, WITHOUT_SIGPIPE)
            batch[at].error = libc.errno.errno
    return [transfer_error(batch + at) if batch[at].size < 0 else batch[at].size for at in range(count)]
