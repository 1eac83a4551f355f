# Native implementation of bloom.py.


cdef inline uint32_t pattern_of(uint64_t hashed) noexcept:
    return 1U << (hashed >> 52 & 7) | 1U << 8 + (hashed >> 55 & 7) | 1U << 16 + (hashed >> 58 & 7) | 1U << 24 + (hashed >> 61)


cdef Py_ssize_t hash_some(keys, uint64_t* hashes, Py_ssize_t most) except -1:
    """Hash the next keys of an iterator and return their count. Batching lets their cache misses overlap."""
    cdef Py_ssize_t count = 0
    for key in keys:
        hashes[count] = hash(key)
        count += 1
        if count == most:
            break
    return count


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

    cdef inline uint32_t* word_of(self, uint64_t hashed) noexcept:
        return self.words + (hashed >> 24 & self.mask)

    def add(self, keys):
        cdef uint64_t[32] hashes
        cdef Py_ssize_t at, count = 32
        cdef uint32_t* word
        keys = iter(keys)
        while count == 32:
            count = hash_some(keys, hashes, 32)
            for at in range(count):
                prefetch(self.word_of(hashes[at]))
            for at in range(count):
                word = self.word_of(hashes[at])
                self.left -= ~word[0] & pattern_of(hashes[at]) != 0
                word[0] |= pattern_of(hashes[at])

    cpdef bint may_have(self, key) except -1:
        cdef uint64_t hashed = hash(key)
        return not ~self.word_of(hashed)[0] & pattern_of(hashed)
