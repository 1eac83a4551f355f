package main

import (
	"bytes"
	"encoding/binary"
	"sort"
	"time"

	bolt "go.etcd.io/bbolt"
)

// Changes stay in memory for half a second. When overlayKeys of them are there, further entries wait for the disk.
const (
	checkpointEvery = 500 * time.Millisecond
	overlayKeys     = 400_000
	rowHead         = 24 + 8 + nodeBytes + 1
)

var bucket = []byte("records")

// stored keeps the table in bbolt. Changes collect in memory, and another goroutine writes them sorted, in one transaction.
type stored struct {
	db      *bolt.DB
	frozen  *table
	written chan struct{}
	begun   time.Time
	view    *bolt.Tx
	cursor  *bolt.Cursor
}

func openStored(path string) (*stored, error) {
	options := bolt.Options{InitialMmapSize: 16 << 30, NoFreelistSync: true, FreelistType: bolt.FreelistMapType}
	db, err := bolt.Open(path, 0o600, &options)
	if err == nil {
		err = db.Update(func(tx *bolt.Tx) error { _, err := tx.CreateBucketIfNotExists(bucket); return err })
	}
	return &stored{db: db, written: make(chan struct{}, 1), begun: time.Now()}, err
}

func must(err error) {
	if err != nil {
		panic(err)
	}
}

// step is called before each entry. It forgets the changes that have been written, and begins a checkpoint that is due.
func (s *stored) step(t *table) {
	if s.frozen != nil && (len(s.written) > 0 || len(t.places)+len(s.frozen.places) >= overlayKeys) {
		<-s.written
		must(s.view.Rollback())
		s.frozen, s.view = nil, nil
	}
	if s.view == nil {
		var err error
		s.view, err = s.db.Begin(false)
		must(err)
		s.cursor = s.view.Bucket(bucket).Cursor()
	}
	if s.frozen == nil && (time.Since(s.begun) >= checkpointEvery || len(t.places) >= overlayKeys/2) {
		s.frozen, s.begun = &table{places: t.places, chunks: t.chunks}, time.Now()
		t.places, t.chunks = make(map[[keyBytes]byte]uint32, len(t.places)), nil
		go s.write(s.frozen)
	}
}

// read fills r with the record of a key, from the checkpoint under way or from the disk. An unknown key leaves r empty.
func (s *stored) read(key [keyBytes]byte, r *record) {
	if s.frozen != nil {
		if place, known := s.frozen.places[key]; known {
			*r = s.frozen.chunks[place/chunkRecords][place%chunkRecords]
			return
		}
	}
	if found, row := s.cursor.Seek(key[:]); bytes.Equal(found, key[:]) {
		be := binary.BigEndian
		r.first, r.last, r.expires = int64(be.Uint64(row)), int64(be.Uint64(row[8:])), int64(be.Uint64(row[16:]))
		r.deferrals, r.passes, r.passed = be.Uint32(row[24:]), be.Uint32(row[28:]), row[32] == 1
	}
}

// write stores the records of t in one synced transaction.
func (s *stored) write(t *table) {
	type change struct {
		key   [keyBytes]byte
		place uint32
	}
	be, changes := binary.BigEndian, make([]change, 0, len(t.places))
	for key, place := range t.places {
		changes = append(changes, change{key, place})
	}
	sort.Slice(changes, func(a, b int) bool { return be.Uint64(changes[a].key[:]) < be.Uint64(changes[b].key[:]) })
	must(s.db.Update(func(tx *bolt.Tx) error {
		rows, all := tx.Bucket(bucket), make([]byte, 0, len(changes)*(rowHead+textBytes))
		for i := range changes {
			r, at := &t.chunks[changes[i].place/chunkRecords][changes[i].place%chunkRecords], len(all)
			all = be.AppendUint64(be.AppendUint64(be.AppendUint64(all, uint64(r.first)), uint64(r.last)), uint64(r.expires))
			all = append(be.AppendUint32(be.AppendUint32(all, r.deferrals), r.passes), 0)
			if r.passed {
				all[len(all)-1] = 1
			}
			all = append(append(all, r.node[:]...), r.text[:r.length]...)
			must(rows.Put(changes[i].key[:], all[at:]))
		}
		return nil
	}))
	s.written <- struct{}{}
}
