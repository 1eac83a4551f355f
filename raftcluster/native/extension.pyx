# cython: language_level=3, auto_pickle=False, cdivision=True, nonecheck=True
"""All counterparts in one module, so that they call each other directly. It imports nothing of the package."""

cimport cython
from cpython.bytearray cimport PyByteArray_AS_STRING
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize
from cpython.dict cimport PyDict_GetItem, PyDict_SetItem
from cpython.mem cimport PyMem_Free, PyMem_Malloc
from cpython.object cimport PyObject
from cpython.ref cimport Py_INCREF
from cpython.tuple cimport PyTuple_SET_ITEM
from libc.math cimport trunc
from libc.stdint cimport int64_t, uint8_t, uint64_t
from libc.stdlib cimport qsort
from libc.string cimport memchr, memcmp, memcpy
from posix.unistd cimport getpid, read

import time

cdef extern from "Python.h":
    object PyType_GenericAlloc(type, Py_ssize_t)
    bint PyUnicode_IS_ASCII(object)
    uint8_t* PyUnicode_1BYTE_DATA(object)

cdef extern from *:
    """
    #if PY_VERSION_HEX >= 0x030E0000
    #define reset_hash(made) (((PyTupleObject*)(made))->ob_hash = -1)
    #else
    #define reset_hash(made) ((void)0)
    #endif
    """
    void reset_hash(object)
    const int64_t SOURCES_CHECKSUM
    void prefetch "__builtin_prefetch"(const void*)

cdef extern from "blake2b.h":
    void blake2b_16(uint8_t* digest, const uint8_t* data, size_t size)

CHECKSUM = SOURCES_CHECKSUM

cdef struct Span:
    const uint8_t* data
    Py_ssize_t size

cdef dict ORIGINALS = {}
cdef object UNUSUAL = object()


@cython.final
cdef class Original:
    """A Python function that is marked `@in_c`, and the globals of its module."""

    cdef object python
    cdef dict scope

    def __init__(self, name):
        ORIGINALS[name] = self


def counterpart_of(function):
    """The counterpart of `Class.method` is called `Class_method`."""
    cdef Original original = ORIGINALS[function.__qualname__]
    original.python, original.scope = function, function.__globals__
    return globals()[function.__qualname__.replace(".", "_")]


cdef inline uint8_t* data_of(bytes value) noexcept:
    return <uint8_t*>PyBytes_AS_STRING(value)


cdef inline bytes new_bytes(const uint8_t* data, Py_ssize_t size):
    """With NULL for `data` the caller fills it."""
    return PyBytes_FromStringAndSize(<const char*>data, size)


cdef inline bint is_ascii(value) noexcept:
    return type(value) is str and PyUnicode_IS_ASCII(value)


cdef inline uint64_t read_number(const uint8_t* data, int size) noexcept:
    """Big endian, as `write_number`."""
    cdef uint64_t number = 0
    cdef int at
    for at in range(size):
        number = number << 8 | data[at]
    return number


cdef inline void write_number(uint8_t* data, int size, uint64_t number) noexcept:
    cdef int at
    for at in range(size):
        data[size - 1 - at] = <uint8_t>(number >> 8 * at)


cdef new_named_tuple(type kind, tuple fields):
    """`kind(*fields)` with all fields."""
    cdef Py_ssize_t at
    made = PyType_GenericAlloc(kind, len(fields))
    reset_hash(made)  # From Python 3.14 on a tuple keeps its hash, and zeroed memory would read as the hash 0.
    for at in range(len(fields)):
        field = fields[at]
        Py_INCREF(field)
        PyTuple_SET_ITEM(made, at, field)
    return made


include "storage/bloom.pxi"
include "storage/rows.pxi"
include "raftcluster/greylist/packing.pxi"
include "raftcluster/server/policy/batch_io.pxi"
include "raftcluster/server/policy/protocol.pxi"
include "raftcluster/machines/greylist/batch.pxi"
