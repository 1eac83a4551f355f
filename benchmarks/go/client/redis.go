package main

import (
	"bufio"
	"crypto/tls"
	_ "embed"
	"errors"
	"fmt"
	"io"
	"strconv"
	"time"

	"../stream"
)

// greylist reads a triplet's record, decides and writes it, atomically: a new triplet is deferred, one that waited passes.
//
//go:embed greylist.lua
var greylist string

const (
	tlsRecordBytes = 16 << 10 // The largest TLS record holds this much.
	waitBytes      = 128      // WAIT and WAITAOF together take less than this.
)

// redis has a connection to the primary of its own, and so a request in flight. One request: a script call a key, one after
// the other without waiting, then WAIT until one replica has them all.
//
// Valkey adds WAITAOF, which waits for the disks of the primary and a replica. WAIT has to come first: a replica reports
// the state of its disk before the current write, and a single client would wait a second for the next report.
type redis struct {
	connection *tls.Conn
	out        *bufio.Writer
	in         *bufio.Reader
	script     string
	waitAOF    bool
}

func openRedis(o options) ([]checker, error) {
	config, err := o.trust()
	if err != nil {
		return nil, err
	}
	config.DynamicRecordSizingDisabled = true // Each flush is then one record, which checkAll relies on.
	checkers := make([]checker, o.inFlight)
	for i := range checkers {
		connection, err := tls.Dial("tcp", o.endpoints[0], config)
		if err != nil {
			return nil, err
		}
		r := &redis{connection: connection, out: bufio.NewWriterSize(connection, tlsRecordBytes), in: bufio.NewReader(connection)}
		r.send("SCRIPT", "LOAD", greylist)
		if err := r.out.Flush(); err != nil {
			return nil, err
		}
		if r.script, err = r.reply(); err != nil {
			return nil, err
		}
		checkers[i] = r
	}
	return checkers, nil
}

func (r *redis) send(words ...string) {
	fmt.Fprintf(r.out, "*%d\r\n", len(words))
	for _, word := range words {
		fmt.Fprintf(r.out, "$%d\r\n%s\r\n", len(word), word)
	}
}

func (r *redis) reply() (string, error) {
	line, err := r.in.ReadString('\n')
	if err != nil {
		return "", err
	}
	text := line[1 : len(line)-2]
	switch line[0] {
	case '-':
		return "", errors.New(text)
	case '$':
		length, err := strconv.Atoi(text)
		if err != nil {
			return "", err
		}
		body := make([]byte, length+2)
		_, err = io.ReadFull(r.in, body)
		return string(body[:length]), err
	}
	return text, nil
}

func (r *redis) check(deadline time.Time, mail stream.Mail) (bool, error) {
	passed, err := r.checkAll(deadline, []string{mail.Key()})
	return err == nil && passed[0], err
}

func (r *redis) checkAll(deadline time.Time, keys []string) ([]bool, error) {
	if err := r.connection.SetDeadline(deadline); err != nil {
		return nil, err
	}
	now, delay := strconv.FormatInt(time.Now().UnixMilli(), 10), strconv.Itoa(stream.DelayMs)
	for _, key := range keys {
		r.send("EVALSHA", r.script, "1", key, now, delay)
	}
	// Valkey 9.1.0 never answers if it reads only a part of WAITAOF together with WAIT, and the rest while WAIT blocks
	// (https://github.com/valkey-io/valkey/pull/4531). So both commands must lie in the same TLS record.
	if r.out.Available() < waitBytes {
		if err := r.out.Flush(); err != nil {
			return nil, err
		}
	}
	r.send("WAIT", "1", "0")
	if r.waitAOF {
		r.send("WAITAOF", "1", "1", "0")
	}
	if err := r.out.Flush(); err != nil {
		return nil, err
	}
	passed := make([]bool, len(keys))
	for i := range keys {
		verdict, err := r.reply()
		if err != nil {
			return nil, err
		}
		passed[i] = verdict == "1"
	}
	if replicas, err := r.reply(); err != nil || replicas == "0" {
		return nil, fmt.Errorf("no replica has the write (%v)", err)
	}
	if r.waitAOF {
		return passed, r.readDisks()
	}
	return passed, nil
}

// readDisks reads the reply to WAITAOF, and fails unless two disks have the write.
func (r *redis) readDisks() error {
	if length, err := r.reply(); err != nil || length != "2" {
		return fmt.Errorf("WAITAOF replied %q (%v)", length, err)
	}
	for _, disk := range []string{"the primary's", "a replica's"} {
		if count, err := r.reply(); err != nil || count == "0" {
			return fmt.Errorf("the write is not on %s disk (%v)", disk, err)
		}
	}
	return nil
}
