package main

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"os"
	"path/filepath"
	"sort"
	"sync"
	"syscall"

	"github.com/hashicorp/raft"
)

const (
	segmentBytes = 32 << 20
	frameBytes   = 4 + 4 + 8 + 8 + 1 // length and checksum of what follows, index, term, type
)

var (
	castagnoli = crc32.MakeTable(crc32.Castagnoli)
	zeros      = make([]byte, 1<<20)
)

// segments is a raft.LogStore: frames one behind the other, one fdatasync a batch. A file is filled with zeros before
// it is written to, so that a write changes nothing but data, and the disk is flushed once instead of twice. A length
// of 0 ends a file.
type segments struct {
	directory   string
	writing     sync.Mutex // Writers hold it until the disk has their change.
	mutex       sync.RWMutex
	files       []*segment
	first, last uint64 // 0 when there are none
	filled      chan filled
}

// segment is a file named by its first index.
type segment struct {
	file   *os.File
	first  uint64
	places []int64 // of its frames
	end    int64
	size   int64
}

type filled struct {
	file *os.File
	err  error
}

func openSegments(directory string) (*segments, error) {
	if err := os.MkdirAll(directory, 0o700); err != nil {
		return nil, err
	}
	s := &segments{directory: directory, filled: make(chan filled, 1)}
	names, err := filepath.Glob(filepath.Join(directory, "*.segment"))
	if err != nil {
		return nil, err
	}
	sort.Strings(names)
	term := uint64(0)
	for _, name := range names {
		if term, err = s.read(name, term); err != nil {
			return nil, err
		}
	}
	go s.fill()
	return s, nil
}

// read takes over the frames that are whole and in order: what is behind them was never acknowledged.
func (s *segments) read(name string, term uint64) (uint64, error) {
	data, err := os.ReadFile(name)
	if err != nil {
		return term, err
	}
	file, err := os.OpenFile(name, os.O_RDWR, 0)
	if err != nil {
		return term, err
	}
	each := &segment{file: file, size: int64(len(data))}
	if _, err := fmt.Sscanf(filepath.Base(name), "%020d", &each.first); err != nil {
		return term, err
	}
	if s.last != 0 && each.first != s.last+1 {
		return term, fmt.Errorf("%s does not follow entry %d", name, s.last)
	}
	for {
		rest := data[each.end:]
		if len(rest) < frameBytes {
			break
		}
		length := int(binary.BigEndian.Uint32(rest))
		if length < frameBytes-8 || len(rest) < 8+length || crc32.Checksum(rest[8:8+length], castagnoli) != binary.BigEndian.Uint32(rest[4:]) {
			break
		}
		index, now := binary.BigEndian.Uint64(rest[8:]), binary.BigEndian.Uint64(rest[16:])
		if index != each.first+uint64(len(each.places)) || now < term {
			break
		}
		each.places = append(each.places, each.end)
		each.end += int64(8 + length)
		s.last, term = index, now
		if s.first == 0 {
			s.first = index
		}
	}
	if len(each.places) == 0 { // A crash came before its first write.
		file.Close()
		return term, os.Remove(name)
	}
	s.files = append(s.files, each)
	return term, nil
}

// fill makes the next file, while the one before it is written to.
func (s *segments) fill() {
	file, err := os.OpenFile(filepath.Join(s.directory, "next"), os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o600)
	for done := 0; err == nil && done < segmentBytes; done += len(zeros) {
		_, err = file.Write(zeros)
	}
	if err == nil {
		err = file.Sync()
	}
	s.filled <- filled{file, err}
}

func (s *segments) roll(first uint64) error {
	next := <-s.filled
	defer func() { go s.fill() }()
	if next.err != nil {
		return next.err
	}
	if err := os.Rename(next.file.Name(), filepath.Join(s.directory, fmt.Sprintf("%020d.segment", first))); err != nil {
		return err
	}
	directory, err := os.Open(s.directory)
	if err != nil {
		return err
	}
	defer directory.Close()
	s.files = append(s.files, &segment{file: next.file, first: first, size: segmentBytes})
	return directory.Sync()
}

func (s *segments) FirstIndex() (uint64, error) {
	s.mutex.RLock()
	defer s.mutex.RUnlock()
	return s.first, nil
}

func (s *segments) LastIndex() (uint64, error) {
	s.mutex.RLock()
	defer s.mutex.RUnlock()
	return s.last, nil
}

func (s *segments) GetLog(index uint64, log *raft.Log) error {
	s.mutex.RLock()
	defer s.mutex.RUnlock()
	if index < s.first || index > s.last || s.last == 0 {
		return raft.ErrLogNotFound
	}
	each := s.files[sort.Search(len(s.files), func(i int) bool { return s.files[i].first > index })-1]
	place := each.places[index-each.first]
	var head [frameBytes]byte
	if _, err := each.file.ReadAt(head[:], place); err != nil {
		return err
	}
	data := make([]byte, int(binary.BigEndian.Uint32(head[:]))+8-frameBytes)
	if _, err := each.file.ReadAt(data, place+frameBytes); err != nil {
		return err
	}
	*log = raft.Log{Index: index, Term: binary.BigEndian.Uint64(head[16:]), Type: raft.LogType(head[24]), Data: data}
	return nil
}

func (s *segments) StoreLog(log *raft.Log) error { return s.StoreLogs([]*raft.Log{log}) }

// StoreLogs returns when the entries are durable. Readers do not wait for the disk.
func (s *segments) StoreLogs(logs []*raft.Log) error {
	s.writing.Lock()
	defer s.writing.Unlock()
	size := 4
	for _, log := range logs {
		size += frameBytes + len(log.Data)
	}
	batch, ends := make([]byte, 0, size), make([]int64, 0, len(logs))
	for _, log := range logs {
		at := len(batch)
		batch = append(batch, make([]byte, frameBytes)...)
		batch = append(batch, log.Data...)
		frame := batch[at:]
		binary.BigEndian.PutUint64(frame[8:], log.Index)
		binary.BigEndian.PutUint64(frame[16:], log.Term)
		frame[24] = byte(log.Type)
		binary.BigEndian.PutUint32(frame, uint32(len(frame)-8))
		binary.BigEndian.PutUint32(frame[4:], crc32.Checksum(frame[8:], castagnoli))
		ends = append(ends, int64(len(batch)))
	}
	batch = append(batch, 0, 0, 0, 0) // The end mark hides frames that were truncated.
	if len(batch) > segmentBytes {
		return errors.New("a batch is larger than a segment")
	}
	s.mutex.Lock()
	if s.last == 0 || s.files[len(s.files)-1].end+int64(len(batch)) > s.files[len(s.files)-1].size {
		if err := s.roll(logs[0].Index); err != nil {
			s.mutex.Unlock()
			return err
		}
	}
	each := s.files[len(s.files)-1]
	s.mutex.Unlock()
	if _, err := each.file.WriteAt(batch, each.end); err != nil {
		return err
	}
	if err := syscall.Fdatasync(int(each.file.Fd())); err != nil {
		return err
	}
	s.mutex.Lock()
	defer s.mutex.Unlock()
	each.places = append(each.places, each.end)
	for _, end := range ends[:len(ends)-1] {
		each.places = append(each.places, each.end+end)
	}
	each.end += ends[len(ends)-1]
	if s.last = logs[len(logs)-1].Index; s.first == 0 {
		s.first = logs[0].Index
	}
	return nil
}

// DeleteRange cuts off the log's beginning, behind a snapshot, or its end, which another leader never had.
func (s *segments) DeleteRange(min, max uint64) error {
	s.writing.Lock()
	defer s.writing.Unlock()
	s.mutex.Lock()
	defer s.mutex.Unlock()
	if min <= s.first {
		return s.forget(max + 1)
	}
	for len(s.files) > 1 && s.files[len(s.files)-1].first >= min {
		if err := s.remove(len(s.files) - 1); err != nil {
			return err
		}
	}
	each := s.files[len(s.files)-1]
	each.end = each.places[min-each.first]
	each.places = each.places[:min-each.first]
	s.last = min - 1
	if _, err := each.file.WriteAt(zeros[:4], each.end); err != nil {
		return err
	}
	return syscall.Fdatasync(int(each.file.Fd()))
}

func (s *segments) forget(first uint64) error {
	if first > s.last {
		first = 0
		s.last = 0
	}
	s.first = first
	for len(s.files) > 0 && (first == 0 || len(s.files) > 1 && s.files[1].first <= first) {
		if err := s.remove(0); err != nil {
			return err
		}
	}
	return nil
}

func (s *segments) remove(at int) error {
	name := filepath.Join(s.directory, fmt.Sprintf("%020d.segment", s.files[at].first))
	s.files[at].file.Close()
	s.files = append(s.files[:at:at], s.files[at+1:]...)
	return os.Remove(name)
}
