"""Reads and writes on many non-blocking sockets, of which any may fail.

The calls go to the C library directly, because the methods of `socket` release the GIL even if they cannot block. A
thread that waits for the GIL would then take it after each request and each answer, at two context switches a time.
"""

import ctypes
import os
from socket import MSG_DONTWAIT, MSG_NOSIGNAL, socket
from typing import Final

_LIBC: Final = ctypes.PyDLL(None, use_errno=True)  # Unlike `CDLL`, it keeps the GIL.
_recv: Final = _LIBC.recv
_send: Final = _LIBC.send
_recv.argtypes = _send.argtypes = (ctypes.c_int, ctypes.c_char_p, ctypes.c_size_t, ctypes.c_int)
_recv.restype = _send.restype = ctypes.c_ssize_t
_SEND_FLAGS: Final = int(MSG_DONTWAIT | MSG_NOSIGNAL)
_RECEIVE_FLAGS: Final = int(MSG_DONTWAIT)


def receive_from_each(sockets: list[socket], most_bytes: int) -> list[bytes | OSError]:
    """Return, for each socket, the bytes received or the error. The bytes are empty at the end of the stream."""
    buffer = ctypes.create_string_buffer(most_bytes)
    results: list[bytes | OSError] = []
    for each in sockets:
        count = _recv(each.fileno(), buffer, most_bytes, _RECEIVE_FLAGS)
        results.append(buffer.raw[:count] if count >= 0 else _last_error())
    return results


def send_to_each(sockets: list[socket], messages: list[bytes]) -> list[int | OSError]:
    """Send each message on its socket. Return, for each socket, the number of bytes sent or the error."""
    results: list[int | OSError] = []
    for each, data in zip(sockets, messages, strict=True):
        count = _send(each.fileno(), data, len(data), _SEND_FLAGS)
        results.append(count if count >= 0 else _last_error())
    return results


def _last_error() -> OSError:
    """Return the error of this thread's last call, as the subclass of `OSError` that `socket` would raise."""
    number = ctypes.get_errno()
    return OSError(number, os.strerror(number))
