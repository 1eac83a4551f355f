package main

import (
	"encoding/binary"
	"os"
	"path/filepath"
	"runtime"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

func logs(first, last, term uint64) []*raft.Log {
	made := []*raft.Log{}
	for index := first; index <= last; index++ {
		made = append(made, &raft.Log{Index: index, Term: term, Data: binary.BigEndian.AppendUint64(nil, index*term)})
	}
	return made
}

func holds(t *testing.T, s *segments, first, last uint64, term func(uint64) uint64) {
	t.Helper()
	if a, _ := s.FirstIndex(); a != first {
		t.Fatalf("the first is %d, not %d", a, first)
	}
	if b, _ := s.LastIndex(); b != last {
		t.Fatalf("the last is %d, not %d", b, last)
	}
	for index := first; index <= last && last != 0; index++ {
		var one raft.Log
		if err := s.GetLog(index, &one); err != nil {
			t.Fatal(err)
		}
		if one.Index != index || one.Term != term(index) || binary.BigEndian.Uint64(one.Data) != index*one.Term {
			t.Fatalf("entry %d is %+v", index, one)
		}
	}
	if err := s.GetLog(last+1, &raft.Log{}); err != raft.ErrLogNotFound {
		t.Fatalf("behind the end there is %v", err)
	}
}

func opened(t *testing.T, directory string) *segments {
	t.Helper()
	s, err := openSegments(directory)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func store(t *testing.T, s *segments, entries []*raft.Log) {
	t.Helper()
	if err := s.StoreLogs(entries); err != nil {
		t.Fatal(err)
	}
}

func TestLogIsReadAgain(t *testing.T) {
	directory := t.TempDir()
	s := opened(t, directory)
	holds(t, s, 0, 0, nil)
	store(t, s, logs(1, 100, 1))
	if err := s.DeleteRange(61, 100); err != nil { // another leader's
		t.Fatal(err)
	}
	store(t, s, logs(61, 62, 2))
	terms := func(index uint64) uint64 {
		if index > 60 {
			return 2
		}
		return 1
	}
	holds(t, s, 1, 62, terms)
	<-s.filled
	again := opened(t, directory)
	holds(t, again, 1, 62, terms)
	if err := again.DeleteRange(1, 30); err != nil { // there is a snapshot
		t.Fatal(err)
	}
	holds(t, again, 31, 62, terms)
	if err := again.DeleteRange(31, 62); err != nil {
		t.Fatal(err)
	}
	holds(t, again, 0, 0, nil)
	store(t, again, logs(500, 501, 3))
	holds(t, again, 500, 501, func(uint64) uint64 { return 3 })
	<-again.filled
}

func TestTornWriteIsNoEntry(t *testing.T) {
	directory := t.TempDir()
	s := opened(t, directory)
	store(t, s, logs(1, 3, 1))
	<-s.filled
	name := filepath.Join(directory, "00000000000000000001.segment")
	file, err := os.OpenFile(name, os.O_RDWR, 0)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := file.WriteAt([]byte{9}, s.files[0].end-1); err != nil {
		t.Fatal(err)
	}
	file.Close()
	again := opened(t, directory)
	holds(t, again, 1, 2, func(uint64) uint64 { return 1 })
	<-again.filled
}

func TestFilesFollowEachOther(t *testing.T) {
	directory := t.TempDir()
	s := opened(t, directory)
	big := make([]byte, segmentBytes/3)
	for index := uint64(1); index <= 7; index++ {
		store(t, s, []*raft.Log{{Index: index, Term: 1, Data: big}})
	}
	<-s.filled
	again := opened(t, directory)
	if err := again.DeleteRange(1, 5); err != nil {
		t.Fatal(err)
	}
	if len(again.files) != 2 || again.first != 6 || again.last != 7 {
		t.Fatalf("%d files, %d to %d", len(again.files), again.first, again.last)
	}
	<-again.filled
}

func TestGreylist(t *testing.T) {
	asked, err := check(nil, [nodeBytes]byte{'a'}, "192.0.2.7", "A@example.org", "b@example.org")
	if err != nil {
		t.Fatal(err)
	}
	same, _ := check(nil, [nodeBytes]byte{'b'}, "192.0.2.99", "a@EXAMPLE.org", "B@example.org")
	greylist := newTable()
	at := func(now uint64, checks []byte) verdict {
		t.Helper()
		entry := append(binary.BigEndian.AppendUint64(nil, now), checks...)
		verdicts, ok := greylist.Apply(&raft.Log{Data: entry}).([]verdict)
		if !ok || len(verdicts) != 1 {
			t.Fatal("it is not decided")
		}
		return verdicts[0]
	}
	for _, step := range []struct {
		now    uint64
		checks []byte
		want   verdict
	}{
		{1_000, asked, verdict{left: delay}},
		{2_000, same, verdict{left: delay - 1_000}},
		{1_000 + delay, asked, verdict{pass: true, delayed: delay}},
		{2_000 + delay, same, verdict{pass: true, before: true}},
		{2_000 + delay + life, same, verdict{left: delay}},
	} {
		if got := at(step.now, step.checks); got != step.want {
			t.Fatalf("at %d the verdict is %+v", step.now, got)
		}
	}
	if _, wrong := greylist.Apply(&raft.Log{Data: asked[:20]}).(error); !wrong {
		t.Fatal("half a check is accepted")
	}
}

func TestRecordsReturnFromTheDisk(t *testing.T) {
	greylist := newTable()
	var err error
	if greylist.disk, err = openStored(filepath.Join(t.TempDir(), "table.db")); err != nil {
		t.Fatal(err)
	}
	apply := func(now uint64, checks []byte) []verdict {
		return greylist.Apply(&raft.Log{Data: append(binary.BigEndian.AppendUint64(nil, now), checks...)}).([]verdict)
	}
	asked, _ := check(nil, [nodeBytes]byte{'a'}, "192.0.2.7", "a@example.org", "b@example.org")
	apply(1_000, asked)
	greylist.disk.begun = time.Time{} // A checkpoint is due.
	for apply(1_000, nil); greylist.disk.frozen != nil; apply(1_000, nil) {
		runtime.Gosched()
	}
	if len(greylist.places) != 0 {
		t.Fatal("the record is still in memory")
	}
	if got := apply(1_000+delay, asked)[0]; got != (verdict{pass: true, delayed: delay}) {
		t.Fatalf("the verdict is %+v", got)
	}
}
