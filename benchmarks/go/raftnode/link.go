package main

import (
	"bufio"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

const (
	dialTimeout  = 2 * time.Second
	verdictBytes = 1 + 8 + 8
	mostAsked    = 1 << 20 // checks of one frame

	flagPass   = 1
	flagBefore = 2
)

var errLink = errors.New("the link to the leader broke")

// link carries a follower's checks to the leader: one connection, one frame a batch. A request: number, checks,
// bytes (4 each), then the checks; a reply: number, checks or 0 when it failed, then the verdicts.
type link struct {
	leader func() (address string, known bool)
	stream func(address raft.ServerAddress, timeout time.Duration) (net.Conn, error)

	mutex   sync.Mutex
	conn    net.Conn
	address string
	number  uint32
	pending map[uint32]batch
}

func (l *link) ship(b batch) {
	if err := l.send(b); err != nil {
		go b.finish(nil, err) // A caller that retries at once would otherwise recurse.
	}
}

func (l *link) send(b batch) error {
	address, known := l.leader()
	if !known {
		return raft.ErrNotLeader
	}
	l.mutex.Lock()
	defer l.mutex.Unlock()
	if l.conn != nil && l.address != address {
		l.conn.Close()
		l.conn = nil
	}
	if l.conn == nil {
		conn, err := l.stream(raft.ServerAddress(address), dialTimeout)
		if err != nil {
			return err
		}
		l.conn, l.address, l.pending = conn, address, map[uint32]batch{}
		go l.read(conn, l.pending)
	}
	l.number++
	frame := make([]byte, 12, 12+b.bytes)
	binary.BigEndian.PutUint32(frame, l.number)
	binary.BigEndian.PutUint32(frame[4:], uint32(b.count))
	binary.BigEndian.PutUint32(frame[8:], uint32(b.bytes))
	for _, g := range b.groups {
		frame = append(frame, g.checks...)
	}
	l.pending[l.number] = b
	if _, err := l.conn.Write(frame); err != nil {
		l.conn.Close() // The reader then fails the pending batches.
	}
	return nil
}

func (l *link) read(conn net.Conn, pending map[uint32]batch) {
	in := bufio.NewReaderSize(conn, 64<<10)
	for {
		var head [8]byte
		if _, err := io.ReadFull(in, head[:]); err != nil {
			break
		}
		count := int(binary.BigEndian.Uint32(head[4:]))
		body := make([]byte, count*verdictBytes)
		if _, err := io.ReadFull(in, body); err != nil {
			break
		}
		verdicts := make([]verdict, count)
		for i := range verdicts {
			each := body[i*verdictBytes:]
			verdicts[i] = verdict{each[0]&flagPass != 0, each[0]&flagBefore != 0,
				int64(binary.BigEndian.Uint64(each[1:])), int64(binary.BigEndian.Uint64(each[9:]))}
		}
		number := binary.BigEndian.Uint32(head[:])
		l.mutex.Lock()
		b, asked := pending[number]
		delete(pending, number)
		l.mutex.Unlock()
		if !asked || count != b.count {
			if asked {
				b.finish(nil, errLink)
			}
			continue
		}
		b.finish(verdicts, nil)
	}
	conn.Close()
	l.mutex.Lock()
	if l.conn == conn {
		l.conn = nil
	}
	lost := make([]batch, 0, len(pending))
	for _, b := range pending {
		lost = append(lost, b)
	}
	l.mutex.Unlock()
	for _, b := range lost {
		b.finish(nil, errLink)
	}
}

// serve is the leader's side: a follower's frame is a group like any other.
func serve(listener net.Listener, ask func(group)) {
	for {
		conn, err := listener.Accept()
		if err != nil {
			return
		}
		go func() {
			defer conn.Close()
			if err := serveOne(conn, ask); err != nil && err != io.EOF {
				warn(err)
			}
		}()
	}
}

func serveOne(conn net.Conn, ask func(group)) error {
	in := bufio.NewReaderSize(conn, 64<<10)
	var writing sync.Mutex
	for {
		var head [12]byte
		if _, err := io.ReadFull(in, head[:]); err != nil {
			return err
		}
		count, bytes := binary.BigEndian.Uint32(head[4:]), binary.BigEndian.Uint32(head[8:])
		if count == 0 || count > mostAsked || bytes > 2*batchBytes {
			return errMalformed
		}
		checks := make([]byte, bytes)
		if _, err := io.ReadFull(in, checks); err != nil {
			return err
		}
		if !isWhole(checks, int(count)) {
			return errMalformed
		}
		ask(group{checks, int(count), func(verdicts []verdict, err error) {
			back := make([]byte, 8+len(verdicts)*verdictBytes)
			copy(back, head[:4])
			binary.BigEndian.PutUint32(back[4:], uint32(len(verdicts)))
			for i, v := range verdicts {
				each := back[8+i*verdictBytes:]
				if v.pass {
					each[0] |= flagPass
				}
				if v.before {
					each[0] |= flagBefore
				}
				binary.BigEndian.PutUint64(each[1:], uint64(v.left))
				binary.BigEndian.PutUint64(each[9:], uint64(v.delayed))
			}
			writing.Lock()
			defer writing.Unlock()
			if _, err := conn.Write(back); err != nil {
				conn.Close()
			}
		}})
	}
}

// isWhole reports whether checks holds exactly count checks. A malformed one would spoil the shared entry.
func isWhole(checks []byte, count int) bool {
	for ; len(checks) > 0; count-- {
		var err error
		if _, checks, err = next(checks); err != nil {
			return false
		}
	}
	return count == 0
}
