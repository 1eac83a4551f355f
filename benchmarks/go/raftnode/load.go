package main

import (
	"encoding/json"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"../stream"
)

const retryAfter = 50 * time.Millisecond

// loop is one run of embedded callers: whenever a check is answered, its caller asks the next one.
type loop struct {
	ask       func(group)
	node      [nodeBytes]byte
	mail      *stream.Stream
	measuring atomic.Bool
	stopping  atomic.Bool
	running   sync.WaitGroup
}

// caller has one check in flight.
type caller struct {
	loop   *loop
	tally  *stream.Tally
	checks []byte
	begun  time.Time
	answer func([]verdict, error)
}

func (c *caller) next() {
	mail := c.loop.mail.Next()
	c.begun = time.Now()
	var err error
	if c.checks, err = check(c.checks[:0], c.loop.node, mail.Client, mail.Sender, mail.Recipient); err != nil {
		panic(err)
	}
	c.loop.ask(group{c.checks, 1, c.answer})
}

func (c *caller) onAnswer(verdicts []verdict, err error) {
	if c.loop.measuring.Load() {
		c.tally.Add(time.Since(c.begun).Microseconds(), err == nil && verdicts[0].pass, err)
	}
	switch {
	case c.loop.stopping.Load():
		c.loop.running.Done()
	case err != nil:
		time.AfterFunc(retryAfter, c.next)
	default:
		c.next()
	}
}

func (l *loop) run(inFlight int, seconds, warmUp float64) stream.Result {
	tallies := make([]stream.Tally, inFlight)
	l.running.Add(inFlight)
	for i := range tallies {
		c := &caller{loop: l, tally: &tallies[i]}
		c.answer = c.onAnswer
		c.next()
	}
	time.Sleep(time.Duration(warmUp * float64(time.Second)))
	say("begin")
	begun := time.Now()
	l.measuring.Store(true)
	time.Sleep(time.Duration(seconds * float64(time.Second)))
	l.measuring.Store(false)
	elapsed := time.Since(begun)
	say("end")
	l.stopping.Store(true)
	l.running.Wait()
	return l.mail.Sum(tallies, elapsed.Seconds())
}

func say(value interface{}) {
	if err := json.NewEncoder(os.Stdout).Encode(value); err != nil {
		os.Exit(1) // The benchmark has ended.
	}
}
