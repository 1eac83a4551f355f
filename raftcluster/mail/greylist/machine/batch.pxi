# Native implementation of batch.py. `GreylistMachine.apply` is the specification; the comments name its steps.

cdef packed struct CheckHead:  # check.HEAD
    uint8_t[8] revision
    uint8_t[16] key
    uint8_t[8] node
    uint8_t flags

cdef packed struct CheckAlias:  # aliases.ALIAS
    uint8_t kind
    uint8_t[16] key

cdef packed struct CheckResult:  # check.RESULT
    uint8_t passes, before
    uint8_t[8] first, left, delayed

cdef packed struct RecordHead:  # record.HEAD
    uint8_t[8] first, last, expires
    uint8_t passed, nodes

cdef packed struct NodeCounter:  # record.NODE
    uint8_t[8] node
    uint8_t[4] deferrals, passes

cdef packed struct ClientHead:  # clients.ClientRecord
    uint8_t[8] last, expires, counted, sequence
    uint8_t[2] passes
    uint8_t[8] served

cdef struct CheckTerms:  # batch.terms_of
    uint64_t revision, auto_allow
    bint training
    int64_t delay, access_line_delay, window, access_line_window, life, access_line_life
    int64_t check_bytes, nodes_max, count_max, passes_max, counted_ms, minute_ms, hour_minutes, day_ms
    uint8_t flags, null_sender, hashed, client, aliased, repeated, access_line
    uint8_t attempt, former, sender, correspondent, vouched
    uint8_t deferred, passed, served, known_sender, answer

cdef struct CheckParts:
    const CheckHead* head
    const uint8_t* rest
    const CheckAlias* aliases
    Py_ssize_t rest_bytes, alias_count
    int64_t delay, window, life

cdef struct Standing:
    int64_t first, expires
    bint passed

cdef enum AliasTarget:
    NO_RECORD, OWN_RECORD, OTHER_RECORD


cdef inline bint is_small(const uint8_t* number) noexcept:
    """Return True if an eight-byte number is far from overflowing."""
    return number[0] == 0


cdef bint read_standing(bytes row, Standing* standing) except -1:
    """Fill in `standing` from the row of a record. Return False if the row is damaged."""
    cdef const RecordHead* head = <const RecordHead*>data_of(row)
    cdef size_t size = len(row)
    if size < sizeof(RecordHead) or not head.nodes or size < sizeof(RecordHead) + head.nodes * sizeof(NodeCounter):
        return False
    standing[0] = Standing(read_number(head.first, 8), read_number(head.expires, 8), head.passed)
    return is_small(head.first) and is_small(head.expires) and head.passed <= 1


cdef ClientHead* client_in(bytes row) except? NULL:
    """Return the head of a client's row, or NULL if the row is damaged."""
    cdef ClientHead* head = <ClientHead*>data_of(row)
    if <size_t>len(row) < sizeof(ClientHead):
        return NULL
    return head if is_small(head.expires) and is_small(head.counted) and is_small(head.served) else NULL


cdef bytes pack_result(uint8_t passes, bint before, int64_t first, int64_t left, int64_t delayed):
    cdef CheckResult result
    result.passes, result.before = passes, before
    write_number(result.first, 8, first)
    write_number(result.left, 8, left)
    write_number(result.delayed, 8, delayed)
    return new_bytes(<uint8_t*>&result, sizeof(result))


@cython.final
cdef class BatchTable:
    """Access to the three layers of a `batch.DirectTable`."""

    cdef dict changes, frozen
    cdef object stored
    cdef RowFinder finder
    """The same object as `stored` if C can call it directly, otherwise None."""

    def __init__(self, table):
        self.changes, self.frozen, self.stored = table
        self.finder = self.stored if isinstance(self.stored, RowFinder) else None

    cdef bytes expect(self, const uint8_t* data, Py_ssize_t size):
        """Return a key, and prefetch its row so that the cache misses of several keys overlap."""
        cdef bytes key = new_bytes(data, size)
        if self.finder is not None:
            self.finder.expect(key)
        return key

    cdef bytes get(self, bytes key):
        cdef PyObject* found = PyDict_GetItem(self.changes, key)
        if found == NULL:
            found = PyDict_GetItem(self.frozen, key)
        if found != NULL:
            return <object>found
        return self.stored.get(key) if self.finder is None else self.finder.get(key)


@cython.final
cdef class CheckBatch:
    cdef CheckTerms terms
    cdef int64_t time, minute
    cdef BatchTable records, aliases, clients, forgotten, state
    cdef object client_key
    cdef bytes client_counts, triplet_mark, node
    cdef dict due, counts
    cdef list due_keys
    """The keys whose expiry is due in `minute`."""
    cdef int64_t[4] count
    """Pending increments to the counts of `node`."""
    cdef bint has_count
    cdef Py_ssize_t new_aliases

    def __init__(self, terms, time, tables, client_key, client_counts, triplet_mark, due, counts):
        self.terms, self.time = terms, time if 0 <= time < 1 << 56 else -1
        self.records, self.aliases, self.clients, self.forgotten, self.state = [BatchTable(each) for each in tables]
        self.client_key, self.client_counts, self.triplet_mark = client_key, client_counts, triplet_mark
        self.due, self.counts = due, counts

    def apply(self, list commands, Py_ssize_t start):
        cdef list results = []
        cdef CheckParts check
        self.new_aliases = 0
        while self.time >= 0 and 0 <= start < len(commands):
            command = commands[start]
            if type(command) is not bytes or not self.parse(command, &check):
                break
            if self.node is None or memcmp(data_of(self.node), check.head.node, sizeof(check.head.node)):
                self.add_counts()
                self.node = new_bytes(check.head.node, sizeof(check.head.node))
            try:
                result = self.check(&check)
            except MemoryError:
                raise
            except Exception:  # A check reads before it writes, so `apply` will hit the same error.
                break
            if result is None:
                break
            results.append(result)
            self.has_count = True
            start += 1
        self.add_counts()
        return results, self.new_aliases

    cdef bint parse(self, bytes command, CheckParts* check) except -1:
        """Split a command into `check`. Return False if it is malformed, or has other settings or unusual flags."""
        cdef const CheckTerms* terms = &self.terms
        cdef const uint8_t* data = data_of(command)
        cdef Py_ssize_t end = len(command), head_bytes = sizeof(CheckHead), alias_bytes = 0
        check.head = <const CheckHead*>data
        if end < head_bytes or read_number(check.head.revision, 8) != terms.revision:
            return False
        cdef uint8_t flags = check.head.flags
        if flags & terms.aliased:
            alias_bytes = data[end - 1]
            end -= 1 + alias_bytes
        if flags & ~terms.flags or not head_bytes <= end <= terms.check_bytes or alias_bytes % sizeof(CheckAlias):
            return False
        if (flags & terms.repeated and not alias_bytes) or (flags & terms.access_line and not flags & terms.aliased):
            return False
        check.rest, check.rest_bytes = data + head_bytes, end - head_bytes
        check.aliases, check.alias_count = <const CheckAlias*>(data + end), alias_bytes // sizeof(CheckAlias)
        if flags & terms.access_line:
            check.delay, check.window, check.life = terms.access_line_delay, terms.access_line_window, terms.access_line_life
        else:
            check.delay, check.window, check.life = terms.delay, terms.window, terms.life
        return not flags & terms.hashed or check.rest_bytes == sizeof(check.head.key)

    cdef bytes check(self, const CheckParts* check):
        """Apply a check and return its result. None leaves the check to Python, with nothing changed."""
        cdef const CheckTerms* terms = &self.terms
        cdef int64_t time = self.time
        cdef uint8_t flags = check.head.flags
        if flags & terms.client:
            result = self.serve(check)
            if result is not False:
                return result
        cdef bytes key = self.records.expect(check.head.key, sizeof(check.head.key))
        cdef list aliases = []
        cdef BatchTable table
        cdef Py_ssize_t at, earlier
        cdef uint8_t kind
        for at in range(check.alias_count):
            kind = check.aliases[at].kind
            table = self.aliases if kind == terms.attempt or kind == terms.sender else self.records
            aliases.append(table.expect(check.aliases[at].key, sizeof(check.head.key)))
        cdef bytes old = self.records.get(key)
        cdef Standing best = Standing(0, 0, False), other
        if old is not None and not read_standing(old, &best):
            return None
        cdef bytes own = old if time < best.expires else None
        if own is None:
            if terms.training and old is not None:  # `with_training_window` may keep the record alive.
                return None
            best = Standing(0, 0, False)
        elif (<const RecordHead*>data_of(own)).nodes == terms.nodes_max:
            return None
        cdef bint is_known = best.passed, is_repeated = flags & terms.repeated and own is not None and not is_known

        # `read_related` and `standing_of`
        cdef AliasTarget[15] targets  # More aliases do not fit the byte that has their length.
        cdef bint is_related = False, is_vouched = False, has_sender = False, has_correspondent = False
        cdef bytes target, row
        for at in range(check.alias_count):
            kind, target = check.aliases[at].kind, aliases[at]
            if kind == terms.attempt or kind == terms.sender:
                for earlier in range(at):
                    if not memcmp(check.aliases[earlier].key, check.aliases[at].key, sizeof(check.head.key)):
                        return None
                target = self.aliases.get(target)
                targets[at] = NO_RECORD if target is None else OWN_RECORD if target == key else OTHER_RECORD
                if targets[at] != OTHER_RECORD:
                    continue
                if len(target) != len(key):
                    return None
            if is_known or (row := self.records.get(target)) is None:
                continue
            if not read_standing(row, &other):
                return None
            if time >= other.expires:
                if terms.training:
                    return None
                continue
            is_related = True
            if (kind == terms.attempt or kind == terms.former) and not best.passed:
                if other.passed or not best.expires or other.first < best.first:
                    best = other
            is_vouched |= kind == terms.vouched
            has_sender |= kind == terms.sender and other.passed
            has_correspondent |= kind == terms.correspondent and other.passed
        if is_related and self.forgotten.get(self.triplet_mark + key) is not None:
            return None
        cdef uint8_t way = terms.passed
        if not best.passed and not (best.expires and time - best.first >= check.delay):
            if is_vouched or has_sender:
                best = Standing(best.first or time, time + check.life, True)
                way = terms.passed if is_vouched else terms.known_sender
            elif has_correspondent:
                self.count[0] -= is_repeated
                self.count[1] += 1
                return pack_result(terms.answer, True, 0, 0, 0)

        # `decide`
        cdef Standing now = best
        if time >= best.expires:
            now = Standing(time, time + check.window, False)
        elif best.passed or time - best.first >= check.delay:
            now.passed = True
            if not (best.passed and flags & terms.null_sender):
                now.expires = max(best.expires, time + check.life)
        cdef bint is_first_pass = now.passed and not best.passed
        cdef bytes new_client = None
        if is_first_pass and terms.auto_allow:
            counted = self.count_client(check)
            if counted is None:
                return None
            new_client = counted or None

        if old is None:
            self.add_due(key, best.expires or time + terms.window)
        if new_client is not None:
            self.add_due(new_client, time + terms.life)
        self.records.changes[key] = self.record(check, &now, own, is_repeated)
        for at in range(check.alias_count):  # `_add_aliases`
            kind = check.aliases[at].kind
            if kind == terms.attempt or (kind == terms.sender and now.passed):
                if targets[at] == NO_RECORD:
                    self.add_due(aliases[at], time + terms.window)
                    self.new_aliases += 1
                if targets[at] == NO_RECORD or (targets[at] == OTHER_RECORD and not is_known):
                    self.aliases.changes[aliases[at]] = key
        self.count[0] -= is_repeated
        self.count[now.passed] += 1
        self.count[2] += is_first_pass
        if now.passed:
            return pack_result(way, best.passed, now.first, 0, time - now.first if is_first_pass else 0)
        return pack_result(terms.deferred, False, now.first, now.first + check.delay - time, 0)

    cdef bytes record(self, const CheckParts* check, const Standing* now, bytes own, bint is_repeated):
        """Return the row after a check, with the counters of `own`, which must have room for another node."""
        cdef NodeCounter[256] counters
        cdef Py_ssize_t at, nodes = 0
        cdef const uint8_t* node = data_of(self.node)
        if own is not None:
            nodes = (<const RecordHead*>data_of(own)).nodes
            memcpy(counters, data_of(own) + sizeof(RecordHead), nodes * sizeof(NodeCounter))
        for at in range(nodes if is_repeated else 0):
            if not memcmp(counters[at].node, node, 8):
                write_number(counters[at].deferrals, 4, max(1, read_number(counters[at].deferrals, 4)) - 1)
        at = 0
        while at < nodes and memcmp(counters[at].node, node, 8) < 0:
            at += 1
        if at == nodes or memcmp(counters[at].node, node, 8):
            memmove(&counters[at + 1], &counters[at], (nodes - at) * sizeof(NodeCounter))
            memset(&counters[at], 0, sizeof(NodeCounter))
            memcpy(counters[at].node, node, 8)
            nodes += 1
        cdef uint8_t* counter = &counters[at].passes[0] if now.passed else &counters[at].deferrals[0]
        write_number(counter, 4, min(<int64_t>read_number(counter, 4) + 1, self.terms.count_max))
        cdef Py_ssize_t end = sizeof(RecordHead) + nodes * sizeof(NodeCounter)
        cdef Py_ssize_t triplet_bytes = 0 if check.head.flags & self.terms.hashed else check.rest_bytes
        cdef bytes row = new_bytes(NULL, end + triplet_bytes)
        cdef RecordHead* head = <RecordHead*>data_of(row)
        write_number(head.first, 8, now.first)
        write_number(head.last, 8, self.time)
        write_number(head.expires, 8, now.expires)
        head.passed, head.nodes = now.passed, nodes
        memcpy(head + 1, counters, nodes * sizeof(NodeCounter))
        memcpy(<uint8_t*>head + end, check.rest, triplet_bytes)
        return row

    cdef tuple client_of(self, const CheckParts* check):
        """Return the key and the network of a check's client."""
        if check.head.flags & self.terms.hashed:
            return new_bytes(check.rest, check.rest_bytes), b""
        cdef bytes network = b""
        if check.rest_bytes > 2:
            network = new_bytes(check.rest + 2, min(<Py_ssize_t>read_number(check.rest, 2), check.rest_bytes - 2))
        return self.client_key(network), network

    cdef serve(self, const CheckParts* check):
        """Do the same as `clients.serve`, and return the result of the check.

        False means that the client is not allowed, and None leaves the check to Python.
        """
        key, _ = self.client_of(check)
        cdef bytes row = self.clients.get(key)
        if row is None:
            return False
        cdef ClientHead* old = client_in(row)
        if old == NULL:
            return None
        cdef int64_t expires = read_number(old.expires, 8)
        if not (0 < self.terms.auto_allow <= read_number(old.passes, 2) and read_number(old.sequence, 8) and self.time < expires):
            return False
        cdef ClientHead client = old[0]
        write_number(client.last, 8, self.time)
        write_number(client.expires, 8, max(expires, self.time + self.terms.life))
        write_number(client.served, 8, read_number(old.served, 8) + 1)
        self.clients.changes[key] = new_bytes(<uint8_t*>&client, sizeof(client)) + row[sizeof(client) :]
        self.count[1] += 1
        self.count[3] += 1
        return pack_result(self.terms.served, True, 0, 0, 0)

    cdef bytes count_client(self, const CheckParts* check):
        """Do the same as `clients.count`. Return the client's key if it is new, and otherwise empty bytes.

        If the table `allowed` might change, nothing is done and the result is None.
        """
        key, network = self.client_of(check)
        cdef bytes row = self.clients.get(key), counts = self.state.get(self.client_counts)
        cdef ClientHead client
        memset(&client, 0, sizeof(client))
        cdef ClientHead* old = &client if row is None else client_in(row)
        if old == NULL or counts is None or len(counts) != 24 or not is_small(data_of(counts) + 8):
            return None
        if self.time < <int64_t>read_number(old.expires, 8):
            if self.time - <int64_t>read_number(old.counted, 8) < self.terms.counted_ms:
                return b""
            client = old[0]
        cdef uint64_t passes = min(<int64_t>read_number(client.passes, 2) + 1, self.terms.passes_max)
        if passes >= self.terms.auto_allow or read_number(old.sequence, 8):
            return None
        write_number(client.last, 8, self.time)
        write_number(client.expires, 8, max(<int64_t>read_number(client.expires, 8), self.time + self.terms.life))
        write_number(client.counted, 8, self.time)
        write_number(client.passes, 2, passes)
        self.clients.changes[key] = new_bytes(<uint8_t*>&client, sizeof(client)) + network
        if row is not None:
            return b""
        cdef uint8_t[24] more
        memcpy(more, data_of(counts), 24)
        write_number(more + 8, 8, read_number(more + 8, 8) + 1)
        self.state.changes[self.client_counts] = new_bytes(more, 24)
        return key

    cdef add_due(self, key, int64_t expires):
        """Queue a key for the expiry index, as `expiry.add_due` does."""
        cdef int64_t minute = expires // self.terms.minute_ms + 1, hour = self.terms.hour_minutes
        if expires - self.time > self.terms.day_ms:
            minute += (hour - minute % hour) % hour
        if self.due_keys is None or minute != self.minute:
            self.minute, self.due_keys = minute, self.due.setdefault(minute, [])
        self.due_keys.append(key)

    cdef add_counts(self):
        cdef int at
        if self.has_count:
            self.has_count = False
            counts = self.counts.setdefault(self.node, [0, 0, 0, 0])
            for at in range(4):
                counts[at] += self.count[at]
                self.count[at] = 0
