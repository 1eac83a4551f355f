package main

import (
	"encoding/binary"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

const (
	applyTimeout  = 10 * time.Second
	batchBytes    = 512 << 10
	groupsAtFirst = 64
)

// group holds the checks that are submitted at once: one of a caller, or a follower's batch. answer receives one
// verdict per check, or an error.
type group struct {
	checks []byte
	count  int
	answer func([]verdict, error)
}

// collector queues checks while a batch is in flight, and sends them together as the next batch.
type collector struct {
	ship func(batch)

	mutex   sync.Mutex
	waiting []group
	busy    bool // A batch is in flight.
}

// batch holds the groups of one entry or frame. Its owner calls finish exactly once.
type batch struct {
	groups []group
	bytes  int
	count  int
	from   *collector
}

func (c *collector) ask(g group) {
	c.mutex.Lock()
	c.waiting = append(c.waiting, g)
	b, leaves := c.next()
	c.mutex.Unlock()
	if leaves {
		c.ship(b)
	}
}

// next takes a batch from the queue, unless one is in flight.
func (c *collector) next() (batch, bool) {
	if len(c.waiting) == 0 || c.busy {
		return batch{}, false
	}
	taken, bytes, count := 0, 0, 0
	for taken < len(c.waiting) && (taken == 0 || bytes+len(c.waiting[taken].checks) <= batchBytes) {
		bytes += len(c.waiting[taken].checks)
		count += c.waiting[taken].count
		taken++
	}
	b := batch{c.waiting[:taken:taken], bytes, count, c}
	c.waiting = append(make([]group, 0, groupsAtFirst), c.waiting[taken:]...)
	c.busy = true
	return b, true
}

// finish answers all groups before it sends the next batch, so that their callers' next checks are part of it.
func (b batch) finish(verdicts []verdict, err error) {
	for _, g := range b.groups {
		if err != nil {
			g.answer(nil, err)
		} else {
			g.answer(verdicts[:g.count:g.count], nil)
			verdicts = verdicts[g.count:]
		}
	}
	b.from.mutex.Lock()
	b.from.busy = false
	further, leaves := b.from.next()
	b.from.mutex.Unlock()
	if leaves {
		b.from.ship(further)
	}
}

// entry makes one log entry of all checks that wait.
func entry(r *raft.Raft) func(batch) {
	return func(b batch) {
		data := make([]byte, timeBytes, timeBytes+b.bytes)
		binary.BigEndian.PutUint64(data, uint64(time.Now().UnixMilli()))
		for _, g := range b.groups {
			data = append(data, g.checks...)
		}
		go func() { b.finish(applied(r.Apply(data, applyTimeout))) }()
	}
}

func applied(future raft.ApplyFuture) ([]verdict, error) {
	if err := future.Error(); err != nil {
		return nil, err
	}
	if err, failed := future.Response().(error); failed {
		return nil, err
	}
	return future.Response().([]verdict), nil
}
