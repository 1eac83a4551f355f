# C types for keys.py. An address of a mail may be a bytearray, so it has no type.

cimport cython
from libc.stdint cimport int64_t

cdef object _new_hash, _join, _from_bytes, _LENGTHS
cdef list _DECIMALS, _AFTER_DOT, _AFTER_SLASH

cpdef pack_triplet(network, sender, recipient)
cpdef network_in(packed)
cpdef key_of(packed)

@cython.locals(number=int64_t)
cpdef network_of_packed(bytes address, int prefix4, int prefix6)
