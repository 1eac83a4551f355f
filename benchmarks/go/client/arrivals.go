package main

import (
	"math/rand"
	"sync/atomic"
	"time"

	"../stream"
)

// waitingArrivals is how many arrivals may wait at one endpoint for a free connection before the plan falls behind.
const waitingArrivals = 1 << 16

// arrivals waits until a caller's next check is due, and returns the time from which its latency counts.
// Its second result is false when the run has ended.
type arrivals func(caller int) (time.Time, bool)

// atOnce is the closed loop: each answer is followed by the next check.
func atOnce(stop *atomic.Bool) arrivals {
	return func(int) (time.Time, bool) { return time.Now(), !stop.Load() }
}

// atRandom is the open loop: checks arrive as a Poisson process with this rate a second, each at a random endpoint.
// Latency counts from the planned time, so a server that stalls is also charged for the checks that had to wait.
func atRandom(rate float64, seed int64, endpoints int, stop *atomic.Bool) arrivals {
	queues := make([]chan time.Time, endpoints)
	for i := range queues {
		queues[i] = make(chan time.Time, waitingArrivals)
	}
	go func() {
		draw := rand.New(rand.NewSource(seed))
		alarm := stream.NewAlarm()
		for due := time.Now(); !stop.Load(); {
			due = due.Add(time.Duration(draw.ExpFloat64() / rate * float64(time.Second)))
			alarm.WaitUntil(due)
			queues[draw.Intn(endpoints)] <- due
		}
		for _, queue := range queues {
			close(queue)
		}
	}()
	return func(caller int) (time.Time, bool) {
		due, isOpen := <-queues[caller%endpoints]
		return due, isOpen && !stop.Load()
	}
}
