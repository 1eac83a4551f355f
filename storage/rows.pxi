# Native implementation of rows.py.

from cpython.bytearray cimport PyByteArray_AsString
from cpython.list cimport PyList_GetItem


cdef inline uint32_t* slots_of(slots) noexcept:
    return <uint32_t*>PyByteArray_AsString(slots)


@cython.final
cdef class RunIndex:
    cdef list tables
    cdef size_t mask, left

    def __cinit__(self, keys):
        self.tables, self.mask = [], (4 << (keys // 3).bit_length()) - 1

    def enter(self, keys, uint8_t ordinal):
        cdef uint64_t[32] hashes
        cdef Py_ssize_t at, count = 32
        cdef uint32_t* slot
        keys = iter(keys)
        while count == 32:
            count = hash_some(keys, hashes, 32)
            for at in range(count if self.tables else 0):
                prefetch(slots_of(self.tables[0]) + (hashes[at] & self.mask))
            for at in range(count):
                if not self.left:
                    self.tables = [bytearray((self.mask + 1) * sizeof(uint32_t)), *self.tables]
                    self.left = (self.mask + 1) // 4 * 3
                slot = self.place(slots_of(self.tables[0]), hashes[at])
                self.left -= not slot[0]
                slot[0] = hashes[at] >> 40 << 8 | ordinal

    cpdef int newest(self, key) except -1:
        cdef uint64_t hashed = hash(key)
        cdef uint8_t ordinal
        for slots in self.tables:
            ordinal = self.place(slots_of(slots), hashed)[0] & 0xFF
            if ordinal:
                return ordinal
        return 0

    cdef uint32_t* place(self, uint32_t* slots, uint64_t hashed) noexcept:
        cdef size_t at = hashed & self.mask
        while slots[at] and slots[at] >> 8 != hashed >> 40:
            at = at + 1 & self.mask
        return slots + at


@cython.final
cdef class RowFinder:
    cdef object read, table, removed, failure, refusal
    cdef BloomFilter keys
    cdef list generations

    def __init__(self, read, table, keys, generations, removed, failure, refusal):
        self.read, self.table, self.keys, self.generations = read, table, keys, generations
        self.removed, self.failure, self.refusal = removed, failure, refusal

    cdef inline expect(self, key):
        """Prefetch the memory that `get` reads first."""
        if self.keys is not None:
            prefetch(self.keys.word_of(hash(key)))

    cpdef get(self, key):
        cdef RunIndex index
        cdef list runs
        cdef bytes row
        cdef Py_ssize_t at
        if self.keys is not None and not self.keys.may_have(key):
            return None
        try:
            for index, runs in self.generations:
                for at in reversed(range(min(index.newest(key), len(runs)))):
                    row = self.read(key, None, runs[at])
                    if row is not None:
                        return None if row == self.removed else row[1:]
            return self.read(key, None, self.table)
        except self.failure as error:
            raise self.refusal(error) from error


cdef struct KeyPlace:
    uint64_t prefix  # Most comparisons need not follow the pointer.
    const uint8_t* data
    Py_ssize_t size, number


cdef inline KeyPlace place_of(bytes key, Py_ssize_t number) except *:
    cdef uint8_t[8] prefix = [0, 0, 0, 0, 0, 0, 0, 0]
    cdef Py_ssize_t size = len(key)
    cdef const uint8_t* data = data_of(key)
    if size < 8:
        memcpy(prefix, data, size)
    return KeyPlace(read_number(&prefix[0] if size < 8 else data, 8), data, size, number)


cdef inline bint is_before(const KeyPlace* one, const KeyPlace* other) noexcept nogil:
    """Compare by key, then by number."""
    if one.prefix != other.prefix:
        return one.prefix < other.prefix
    return (memcmp(one.data, other.data, min(one.size, other.size)) or one.size - other.size or one.number - other.number) < 0


cdef void sort_places(KeyPlace* places, KeyPlace* spare, Py_ssize_t count) noexcept nogil:
    """A merge sort. `spare` has room for half of the places."""
    cdef Py_ssize_t half = count // 2
    if not half:
        return
    sort_places(places, spare, half)
    sort_places(places + half, spare, count - half)
    memcpy(spare, places, half * sizeof(KeyPlace))
    cdef KeyPlace* left = spare
    cdef KeyPlace* right = places + half
    cdef KeyPlace* end = places + count
    cdef bint is_right
    while left < spare + half and right < end:
        is_right = is_before(right, left)
        places[0] = (right if is_right else left)[0]
        places, left, right = places + 1, left + 1 - is_right, right + is_right
    memcpy(places, left, (spare + half - left) * sizeof(KeyPlace))


@cython.final
cdef class sorted_rows:
    """Iterator over rows in key order. Rows are built lazily, so each reuses the memory of the previous one."""

    cdef list keys, values
    cdef bytes kept, removed
    cdef KeyPlace* places
    cdef Py_ssize_t taken

    def __cinit__(self, changes, bytes kept not None, bytes removed):
        self.keys, self.values, self.kept, self.removed = list(changes), list(changes.values()), kept, removed
        cdef Py_ssize_t at, count = len(self.keys)
        self.places = <KeyPlace*>PyMem_Malloc((count + count // 2) * sizeof(KeyPlace))
        if self.places == NULL:
            raise MemoryError
        for at in range(count):
            self.places[at] = place_of(self.keys[at], at)
        with nogil:
            sort_places(self.places, self.places + count, count)

    def __dealloc__(self):
        PyMem_Free(self.places)

    def __iter__(self):
        return self

    def __next__(self):
        if self.taken == len(self.keys):
            raise StopIteration
        cdef Py_ssize_t at = self.places[self.taken].number
        cdef const uint8_t* ahead
        self.taken += 1
        if self.taken + 8 < len(self.keys):  # In key order, the rows are scattered over the memory.
            prefetch(PyList_GetItem(self.keys, self.places[self.taken + 8].number))
            ahead = <const uint8_t*>PyList_GetItem(self.values, self.places[self.taken + 8].number)
            prefetch(ahead)
            prefetch(ahead + 64)
            prefetch(ahead + 128)
        value = self.values[at]
        return self.keys[at], self.removed if value is None else self.kept + value


@cython.final
cdef class merged_rows:
    """K-way merge of sorted sources, using a heap of each source's next row."""

    cdef list sources, rows
    cdef bytes removed, last
    cdef KeyPlace* heap
    cdef Py_ssize_t size, runs
    cdef bint only_live

    def __cinit__(self, runs, table, bytes removed, bint only_live=False):
        self.only_live = only_live
        self.sources, self.runs, self.removed = [*runs, table], len(runs), removed
        self.rows = [None] * len(self.sources)
        self.heap = <KeyPlace*>PyMem_Malloc(len(self.sources) * sizeof(KeyPlace))
        if self.heap == NULL:
            raise MemoryError
        cdef Py_ssize_t at
        for at in range(len(self.sources)):
            self.size += self.read(at, self.heap + self.size)
        for at in reversed(range(self.size)):
            self.sink(at)

    def __dealloc__(self):
        PyMem_Free(self.heap)

    def __iter__(self):
        return self

    def __next__(self):
        cdef Py_ssize_t source
        cdef bytes key, value
        cdef tuple row
        while self.size:
            source = self.heap[0].number
            row = self.rows[source]
            key, value = row
            if not self.read(source, self.heap):
                self.size -= 1
                self.heap[0] = self.heap[self.size]
            self.sink(0)
            if key != self.last:
                self.last = key
                if source >= self.runs:
                    return row
                if value != self.removed:
                    return key, value[1:]
                if not self.only_live:
                    return key, None
        raise StopIteration

    cdef bint read(self, Py_ssize_t source, KeyPlace* place) except -1:
        """Read a source's next row, or return False at its end. `rows` keeps alive the key that `place` points to."""
        cdef tuple row = next(self.sources[source], None)
        if row is not None:
            place[0] = place_of(row[0], source)
            self.rows[source] = row
        return row is not None

    cdef void sink(self, Py_ssize_t at) noexcept:
        cdef KeyPlace place = self.heap[at]
        cdef Py_ssize_t child = 2 * at + 1
        while child < self.size:
            child += child + 1 < self.size and is_before(self.heap + child + 1, self.heap + child)
            if not is_before(self.heap + child, &place):
                break
            self.heap[at] = self.heap[child]
            at, child = child, 2 * child + 1
        self.heap[at] = place
