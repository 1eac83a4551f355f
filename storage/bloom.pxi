# The component of bloom.py.


cdef inline uint32_t pattern_of(uint64_t hashed) noexcept:
    return 1U << (hashed >> 52 & 7) | 1U << 8 + (hashed >> 55 & 7) | 1U << 16 + (hashed >> 58 & 7) | 1U << 24 + (hashed >> 61)


@cython.final
cdef class BloomFilter:
    cdef uint32_t* words
    cdef size_t mask
    cdef public Py_ssize_t left

    def __cinit__(self, keys, bits_per_key):
        self.left, self.mask = keys, (1 << ((keys * bits_per_key - 1) // 32).bit_length()) - 1
        self.words = <uint32_t*>PyMem_Calloc(self.mask + 1, sizeof(uint32_t))
        if self.words == NULL:
            raise MemoryError

    def __dealloc__(self):
        PyMem_Free(self.words)

    def add(self, keys):
        cdef uint64_t hashed
        cdef uint32_t* word
        for key in keys:
            hashed = hash(key)
            word = self.words + (hashed >> 24 & self.mask)
            self.left -= ~word[0] & pattern_of(hashed) != 0
            word[0] |= pattern_of(hashed)

    cpdef bint may_have(self, key) except -1:
        cdef uint64_t hashed = hash(key)
        return not ~self.words[hashed >> 24 & self.mask] & pattern_of(hashed)
