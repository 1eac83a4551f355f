// Command client is the native load client of all rivals: greylist checks in a closed loop, or at random times.
//
// One run measures one case: it prints "begin" when the measured time begins and "end" when it ends, so that the caller can
// read the servers' counters, then one JSON line. What a check is on each peer stands in its
// file: etcd.go, redis.go, valkey.go, postgres.go, policy.go. The build tag `stdlib` leaves out the peers that need a library.
package main

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"../stream"
)

const requestTimeout = 10 * time.Second

// options of one run.
type options struct {
	endpoints     []string // host:port; connections are dealt to them in turn
	inFlight      int      // requests
	connections   int
	ca, cert, key string
}

// peer opens one checker for each request in flight.
type peer func(options) ([]checker, error)

// checker makes one check at a time.
type checker interface {
	check(deadline time.Time, mail stream.Mail) (passed bool, err error)
}

var peers = map[string]peer{"policy": openPolicy, "redis": openRedis, "valkey": openValkey}

// loop makes the checks of one caller until the run ends; what is answered within the measured time counts.
func loop(caller int, c checker, next arrivals, mail *stream.Stream, tally *stream.Tally, measuring, stop *atomic.Bool) {
	decided := time.Now()
	for begun, isDue := next(caller); isDue; begun, isDue = next(caller) {
		passed, err := c.check(begun.Add(requestTimeout), mail.Next())
		now := time.Now()
		if measuring.Load() {
			tally.Add(now.Sub(begun).Microseconds(), passed, err)
			tally.Waited(now.Sub(decided))
		}
		if err != nil {
			time.Sleep(10 * time.Millisecond)
		} else if !stop.Load() {
			decided = now
		}
	}
	tally.Waited(time.Since(decided)) // A pause that lasts until the end counts, too.
}

// checkOnce returns when every caller has made one check, and so the server has accepted all connections.
// postgrey accepts only one in each turn of its loop, in which it also serves all the others. Under load, the last of
// 300 would wait in the listen queue until its check timed out. A failure here is ignored, like one in the warm-up.
func checkOnce(checkers []checker, mail *stream.Stream) {
	var running sync.WaitGroup
	for _, c := range checkers {
		running.Add(1)
		go func(c checker) {
			defer running.Done()
			_, _ = c.check(time.Now().Add(requestTimeout), mail.Next())
		}(c)
	}
	running.Wait()
}

func (o options) trust() (*tls.Config, error) {
	root, err := os.ReadFile(o.ca)
	if err != nil {
		return nil, err
	}
	pool := x509.NewCertPool()
	pool.AppendCertsFromPEM(root)
	pair, err := tls.LoadX509KeyPair(o.cert, o.key)
	if err != nil {
		return nil, err
	}
	return &tls.Config{RootCAs: pool, Certificates: []tls.Certificate{pair}, ServerName: "localhost", MinVersion: tls.VersionTLS12}, nil
}

func fail(code int, err error) {
	fmt.Fprintln(os.Stderr, "client:", err)
	os.Exit(code)
}

func main() {
	var o options
	name := flag.String("peer", "", "etcd, etcd-once, redis, valkey, postgres or policy")
	endpoints := flag.String("endpoints", "", "host:port, comma separated")
	seconds := flag.Float64("seconds", 3, "measured time")
	warmUp := flag.Float64("warmup", 0.5, "time before it")
	file := flag.String("mail", "", "the file that benchmarks/support/mail.py has written")
	word := flag.String("word", "", "the beginning of all senders")
	rate := flag.Float64("rate", 0, "checks a second that arrive at random times; 0: each answer is followed by a check")
	seed := flag.Int64("seed", 1, "of the random times")
	isLive := flag.Bool("live", false, "the policy servers are in real use: see live.go")
	flag.IntVar(&o.inFlight, "inflight", 1, "requests in flight")
	flag.IntVar(&o.connections, "connections", 1, "connections; requests are dealt to them in turn")
	flag.StringVar(&o.ca, "ca", "", "root certificate")
	flag.StringVar(&o.cert, "cert", "", "client certificate")
	flag.StringVar(&o.key, "key", "", "client key")
	flag.Parse()
	o.endpoints = strings.Split(*endpoints, ",")

	open, known := peers[*name]
	if !known {
		fail(2, fmt.Errorf("there is no peer %q", *name))
	}
	mail, err := stream.Open(*file, *word)
	if err != nil {
		fail(2, err)
	}
	checkers, err := open(o)
	if err != nil {
		fail(3, fmt.Errorf("cannot connect: %w", err))
	}

	sleep, finish := time.Sleep, func() {}
	if *isLive {
		run := newLiveRun(o.endpoints, checkers, mail)
		sleep, finish = run.sleep, run.report
	} else if *rate == 0 {
		checkOnce(checkers, mail)
	}

	var measuring, stop atomic.Bool
	var running sync.WaitGroup
	next := atOnce(&stop)
	if *rate > 0 {
		next = atRandom(*rate, *seed, len(o.endpoints), &stop)
	}
	tallies := make([]stream.Tally, len(checkers))
	for i := range checkers {
		running.Add(1)
		go func(i int) {
			defer running.Done()
			loop(i, checkers[i], next, mail, &tallies[i], &measuring, &stop)
		}(i)
	}
	sleep(time.Duration(*warmUp * float64(time.Second)))
	fmt.Println(`"begin"`)
	begun := time.Now()
	measuring.Store(true)
	sleep(time.Duration(*seconds * float64(time.Second)))
	measuring.Store(false)
	elapsed := time.Since(begun)
	fmt.Println(`"end"`)
	stop.Store(true)
	running.Wait()
	finish()
	if err := json.NewEncoder(os.Stdout).Encode(mail.Sum(tallies, elapsed.Seconds())); err != nil {
		fail(1, err)
	}
	// The connections stay until standard input ends, so that the processes which serve them can still be measured.
	_, _ = io.Copy(io.Discard, os.Stdin)
}
