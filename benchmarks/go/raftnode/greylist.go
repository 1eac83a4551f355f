package main

import (
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"io"
	"net/netip"
	"strings"

	"../stream"
	"github.com/hashicorp/raft"
)

// Milliseconds.
const (
	delay  = stream.DelayMs  // An earlier retry is deferred again.
	window = 2 * 86_400_000  // A later retry counts as a first attempt.
	life   = 36 * 86_400_000 // A triplet that has passed is kept this long after its last mail.
)

const (
	keyBytes  = 16
	nodeBytes = 8
	headBytes = keyBytes + nodeBytes + 2 // A check's header ends with the triplet's length.
	textBytes = 72                       // The text is for display only: the key identifies the triplet.
	timeBytes = 8                        // The time precedes an entry's checks.
)

var (
	errMalformed   = errors.New("malformed entry")
	errNoSnapshots = errors.New("this greylist has no snapshots")
)

// verdict is the result of a check. Times are milliseconds.
type verdict struct {
	pass, before bool
	left         int64 // to wait
	delayed      int64 // since the first attempt, when it passes for the first time
}

// record has no pointers, so that the garbage collector does not scan the table.
type record struct {
	first, last, expires int64
	deferrals, passes    uint32
	node                 [nodeBytes]byte // where it was asked last
	passed               bool
	length               uint8
	text                 [textBytes]byte
}

// check appends one check, in its wire format: key, node, length, triplet.
func check(to []byte, node [nodeBytes]byte, client, sender, recipient string) ([]byte, error) {
	address, err := netip.ParseAddr(client)
	if err != nil {
		return to, err
	}
	bits := 64
	if address = address.Unmap(); address.Is4() {
		bits = 24
	}
	network, err := address.Prefix(bits)
	if err != nil {
		return to, err
	}
	at := len(to)
	to = append(to, make([]byte, headBytes)...)
	to = network.AppendTo(to)
	to = append(append(to, 0), strings.ToLower(sender)...)
	to = append(append(to, 0), strings.ToLower(recipient)...)
	key := sha256.Sum256(to[at+headBytes:])
	copy(to[at:], key[:keyBytes])
	copy(to[at+keyBytes:], node[:])
	binary.BigEndian.PutUint16(to[at+headBytes-2:], uint16(len(to)-at-headBytes))
	return to, nil
}

// next splits the first check off.
func next(checks []byte) (one, rest []byte, err error) {
	if len(checks) < headBytes {
		return nil, nil, errMalformed
	}
	end := headBytes + int(binary.BigEndian.Uint16(checks[headBytes-2:]))
	if len(checks) < end {
		return nil, nil, errMalformed
	}
	return checks[:end], checks[end:], nil
}

// decide is the whole greylist. An expired record counts as absent.
func (r *record) decide(now int64) verdict {
	switch waited := now - r.first; {
	case now >= r.expires:
		*r = record{first: now, expires: now + window, deferrals: 1}
		return verdict{left: delay}
	case r.passed:
		r.passes++
		r.expires = longer(r.expires, now+life)
		return verdict{pass: true, before: true}
	case waited < delay:
		r.deferrals++
		return verdict{left: delay - waited}
	default:
		r.passes++
		r.passed, r.expires = true, longer(r.expires, now+life)
		return verdict{pass: true, delayed: waited}
	}
}

func longer(a, b int64) int64 {
	if a > b {
		return a
	}
	return b
}

// table is the replicated state machine: a raft.BatchingFSM. An entry is its time, then one check or many.
//
// The map holds places only, so that it moves little when it grows: with the records inside, that takes hundreds of
// milliseconds.
type table struct {
	places map[[keyBytes]byte]uint32
	chunks [][]record
	disk   *stored // If it is set, the map has only the changes since the last checkpoint began.
}

const chunkRecords = 4096

func newTable() *table { return &table{places: map[[keyBytes]byte]uint32{}} }

// at is the record of a key: an expired one when there is none.
func (t *table) at(key [keyBytes]byte) *record {
	place, known := t.places[key]
	if !known {
		if place = uint32(len(t.places)); place%chunkRecords == 0 {
			t.chunks = append(t.chunks, make([]record, chunkRecords))
		}
		t.places[key] = place
		if t.disk != nil {
			t.disk.read(key, &t.chunks[place/chunkRecords][place%chunkRecords])
		}
	}
	return &t.chunks[place/chunkRecords][place%chunkRecords]
}

// Apply returns []verdict, or an error that is the same on all nodes.
func (t *table) Apply(entry *raft.Log) interface{} {
	if len(entry.Data) < timeBytes {
		return errMalformed
	}
	now, rest := int64(binary.BigEndian.Uint64(entry.Data)), entry.Data[timeBytes:]
	verdicts := make([]verdict, 0, len(rest)/headBytes)
	if t.disk != nil {
		t.disk.step(t)
	}
	for len(rest) > 0 {
		var one []byte
		var err error
		if one, rest, err = next(rest); err != nil {
			return err
		}
		held := t.at(*(*[keyBytes]byte)(one))
		verdicts = append(verdicts, held.decide(now))
		held.last = now
		copy(held.node[:], one[keyBytes:])
		held.length = uint8(copy(held.text[:], one[headBytes:]))
	}
	return verdicts
}

// ApplyBatch saves raft a hand-over for each entry.
func (t *table) ApplyBatch(entries []*raft.Log) []interface{} {
	results := make([]interface{}, len(entries))
	for i, entry := range entries {
		if entry.Type == raft.LogCommand {
			results[i] = t.Apply(entry)
		}
	}
	return results
}

// Snapshot refuses: the benchmark keeps its whole log, so no node ever needs a snapshot.
func (t *table) Snapshot() (raft.FSMSnapshot, error) { return nil, errNoSnapshots }

func (t *table) Restore(io.ReadCloser) error { return errNoSnapshots }
