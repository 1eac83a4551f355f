# cython: language_level=3, auto_pickle=False, cdivision=True, nonecheck=True
"""All native kernels and their shared helpers. The module imports nothing from raftcluster, and uses only the stable ABI."""

cimport cython
from cpython.bytes cimport PyBytes_AsString, PyBytes_FromStringAndSize
from cpython.dict cimport PyDict_GetItem
from cpython.mem cimport PyMem_Calloc, PyMem_Free, PyMem_Malloc
from cpython.object cimport PyObject
from cpython.unicode cimport PyUnicode_AsUTF8AndSize, PyUnicode_DecodeUTF8
from libc.stdint cimport int64_t, uint8_t, uint32_t, uint64_t
from libc.string cimport memchr, memcmp, memcpy, memmove, memset

# Some headers of Python 3.12 and 3.13 take these objects for immortal, even for the limited API of 3.11. There, each
# return would lose a reference, until the interpreter aborts.
cdef extern from *:
    """
    #undef Py_RETURN_NONE
    #undef Py_RETURN_TRUE
    #undef Py_RETURN_FALSE
    #undef Py_RETURN_NOTIMPLEMENTED
    #define Py_RETURN_NONE return Py_NewRef(Py_None)
    #define Py_RETURN_TRUE return Py_NewRef(Py_True)
    #define Py_RETURN_FALSE return Py_NewRef(Py_False)
    #define Py_RETURN_NOTIMPLEMENTED return Py_NewRef(Py_NotImplemented)
    """

cdef extern from *:
    const int64_t SOURCES_CHECKSUM
    void prefetch "__builtin_prefetch"(const void*)

cdef extern from "blake2b.h":
    void blake2b_16(uint8_t* digest, const uint8_t* data, size_t size)

CHECKSUM = SOURCES_CHECKSUM

cdef struct Span:  # Write `Span(&array[0], size)`: given the array itself, Cython copies its content to where `data` points.
    const uint8_t* data
    Py_ssize_t size


cdef inline uint8_t* data_of(bytes value) except NULL:
    return <uint8_t*>PyBytes_AsString(value)


cdef inline bytes new_bytes(const uint8_t* data, Py_ssize_t size):
    """Return a new bytes object. If `data` is NULL, the caller must fill it."""
    return PyBytes_FromStringAndSize(<const char*>data, size)


cdef inline bint is_ascii(value) except -1:
    cdef Py_ssize_t size
    if type(value) is not str:
        return False
    try:
        PyUnicode_AsUTF8AndSize(value, &size)
    except UnicodeEncodeError:
        return False
    return size == len(<str>value)


cdef inline uint64_t read_number(const uint8_t* data, int size) noexcept:
    """Read a big-endian number, as written by `write_number`."""
    cdef uint64_t number = 0
    cdef int at
    for at in range(size):
        number = number << 8 | data[at]
    return number


cdef inline void write_number(uint8_t* data, int size, uint64_t number) noexcept:
    cdef int at
    for at in range(size):
        data[size - 1 - at] = <uint8_t>(number >> 8 * at)


include "storage/bloom.pxi"
include "storage/rows.pxi"
include "raftcluster/mail/greylist/stages/stage1_screen.pxi"
include "raftcluster/mail/greylist/stages/stage2_pack.pxi"
include "raftcluster/mail/policy/batch_io.pxi"
include "raftcluster/mail/policy/protocol.pxi"
include "raftcluster/mail/greylist/machine/batch.pxi"
