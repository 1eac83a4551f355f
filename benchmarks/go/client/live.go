package main

import (
	"encoding/json"
	"errors"
	"io"
	"os"
	"sync"
	"time"

	"../stream"
)

// outcomes counts all checks at one endpoint, including those outside the measured time.
type outcomes struct {
	Wrote     int    `json:"wrote"`
	Undecided int    `json:"undecided"`
	Failed    int    `json:"failed"`
	Failure   string `json:"failure"` // the latest
}

// liveRun adapts a run to policy servers that are in real use, whose settings and counters are out of reach.
//
// Mail returns only within a second, so a working greylist defers all of it. No client can then earn an exemption, and
// a pass can only be the fallback answer of on_unavailable=pass, which looks like any other pass on the wire.
//
// The run prints the endpoints' outcomes every second, and ends early when standard input does.
type liveRun struct {
	mail     *stream.Stream
	canceled chan struct{}
	lock     sync.Mutex // guards outcomes
	outcomes []outcomes
}

// newLiveRun replaces the checkers with ones that count their outcomes.
func newLiveRun(endpoints []string, checkers []checker, mail *stream.Stream) *liveRun {
	run := &liveRun{mail: mail, canceled: make(chan struct{}), outcomes: make([]outcomes, len(endpoints))}
	for i := range checkers {
		checkers[i] = liveChecker{checkers[i], &run.lock, &run.outcomes[i%len(endpoints)]}
	}
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin)
		close(run.canceled)
	}()
	return run
}

// sleep lets the load run for a whole number of seconds, or until it is canceled.
func (r *liveRun) sleep(duration time.Duration) {
	begun := time.Now()
	for elapsed := time.Second; elapsed <= duration; elapsed += time.Second {
		select {
		case <-r.canceled:
			return
		case <-time.After(time.Until(begun.Add(elapsed))):
			r.report()
		}
	}
}

// report holds the lock while it prints, so that blocked output pauses the load instead of letting old mail return.
func (r *liveRun) report() {
	r.lock.Lock()
	defer r.lock.Unlock()
	if err := json.NewEncoder(os.Stdout).Encode(r.outcomes); err != nil {
		fail(1, err)
	}
	r.mail.Retire()
}

type liveChecker struct {
	checker
	lock     *sync.Mutex
	outcomes *outcomes
}

func (c liveChecker) check(deadline time.Time, mail stream.Mail) (bool, error) {
	passed, err := c.checker.check(deadline, mail)
	c.lock.Lock()
	defer c.lock.Unlock()
	switch {
	case passed || err == errUndecided:
		c.outcomes.Undecided++
		return false, errUndecided
	case err != nil:
		c.outcomes.Failed++
		c.outcomes.Failure = cause(err)
	default:
		c.outcomes.Wrote++
	}
	return false, err
}

// cause describes a network error without its addresses and system call.
func cause(err error) string {
	for errors.Unwrap(err) != nil {
		err = errors.Unwrap(err)
	}
	if err == io.EOF {
		return "the server closed the connection"
	}
	return err.Error()
}
