package main

import (
	"time"

	"../stream"
)

// valkey shares a few connections among all requests. Checks that arrive while the connections are busy leave in one
// pipeline, with one wait for the disks: this is its fastest durable way.
type valkey struct{ requests chan<- request }

type request struct {
	key   string
	reply chan<- answer
}

type answer struct {
	passed bool
	err    error
}

func openValkey(o options) ([]checker, error) {
	requests := make(chan request, o.inFlight)
	checkers := make([]checker, o.inFlight)
	for i := range checkers {
		checkers[i] = valkey{requests}
	}
	o.inFlight = o.connections
	connections, err := openRedis(o)
	for _, each := range connections {
		connection := each.(*redis)
		connection.waitAOF = true
		go pipeline(connection, requests)
	}
	return checkers, err
}

func (v valkey) check(_ time.Time, mail stream.Mail) (bool, error) {
	reply := make(chan answer, 1)
	v.requests <- request{mail.Key(), reply}
	result := <-reply
	return result.passed, result.err
}

// pipeline sends all queued requests at once, again and again.
func pipeline(connection *redis, requests <-chan request) {
	for first := range requests {
		batch, keys := []request{first}, []string{first.key}
	collect:
		for {
			select {
			case next := <-requests:
				batch, keys = append(batch, next), append(keys, next.key)
			default:
				break collect
			}
		}
		passed, err := connection.checkAll(time.Now().Add(requestTimeout), keys)
		for i, each := range batch {
			each.reply <- answer{err == nil && passed[i], err}
		}
	}
}
