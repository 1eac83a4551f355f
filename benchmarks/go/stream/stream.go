// Package stream has what the Go programs share: the varied mail of benchmarks/support/mail.py, and the form of a result.
package stream

import (
	"fmt"
	"math"
	"net/netip"
	"os"
	"strconv"
	"strings"
	"sync/atomic"
	"time"
)

// DelayMs is mail.DELAY, for the greylists that are written here.
const DelayMs = 5_000

// Origin is one line of the file that mail.py writes.
type Origin struct {
	Client, Name, Recipient string
	before, after           string // the sender's text around its `*`; without one, `before` is the whole sender
	back                    float64
}

// Mail is one attempt. Its position differs from that of all others, also when it returns.
type Mail struct {
	*Origin
	Sender   string
	Position int64
	Word     string // of its stream
}

// Stream is endless, and safe for concurrent use.
type Stream struct {
	origins []Origin
	word    string
	sent    atomic.Int64
	oldest  atomic.Int64 // the number of the oldest mail that may return
}

func Open(file, word string) (*Stream, error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	s := &Stream{word: word}
	for _, line := range strings.Split(strings.TrimSpace(string(text)), "\n") {
		fields := strings.Fields(line)
		if len(fields) != 5 {
			return nil, fmt.Errorf("%s: %q has not five fields", file, line)
		}
		back, err := strconv.ParseFloat(fields[4], 64)
		if err != nil {
			return nil, err
		}
		before, after, _ := strings.Cut(fields[2], "*")
		s.origins = append(s.origins, Origin{fields[0], fields[1], fields[3], before, after, back})
	}
	return s, nil
}

// Next alternates between a new mail and an earlier one.
func (s *Stream) Next() Mail {
	oldest := s.oldest.Load()
	position, size := s.sent.Add(1)-1, int64(len(s.origins))
	number := position / 2
	if position%2 == 1 {
		number = oldest + int64(float64(number-oldest)*s.origins[number%size].back)
	}
	origin := &s.origins[number%size]
	if origin.after == "" {
		return Mail{origin, origin.before, position, s.word}
	}
	letters := strconv.AppendInt(make([]byte, 0, 20), number, 10)
	if len(letters) < 4 {
		letters = fmt.Appendf(nil, "%04d", number)
	}
	for i, digit := range letters {
		letters[i] = "ghjklmnpqr"[digit-'0']
	}
	return Mail{origin, origin.before + s.word + string(letters) + origin.after, position, s.word}
}

func (s *Stream) Sent() int64 { return s.sent.Load() }

// Retire keeps the mail that has been sent so far from returning.
func (s *Stream) Retire() { s.oldest.Store(s.Sent() / 2) }

// Key is the triplet, for a store that knows nothing of mail.
func (m Mail) Key() string {
	address, bits := netip.MustParseAddr(m.Client), 64
	if address.Is4() {
		bits = 24
	}
	return netip.PrefixFrom(address, bits).Masked().String() + "/" + m.Sender + "/" + m.Recipient
}

// Result is the last line of a run. Sent includes the warm-up.
type Result struct {
	Checks       int            `json:"checks"`
	Passed       int            `json:"passed"`
	Sent         int64          `json:"sent"`
	Seconds      float64        `json:"seconds"`
	Microseconds [][2]int64     `json:"microseconds"`
	Errors       map[string]int `json:"errors"`
	PauseSeconds float64        `json:"pause_seconds"`
}

// Tally is what one caller has seen within the measured time.
type Tally struct {
	latencies []int64
	passed    int
	errors    []string
	pause     time.Duration
}

// Waited notes a time in which the caller got no decided answer.
func (t *Tally) Waited(pause time.Duration) {
	if pause > t.pause {
		t.pause = pause
	}
}

func (t *Tally) Add(microseconds int64, passed bool, err error) {
	if err != nil {
		t.errors = append(t.errors, err.Error())
		return
	}
	t.latencies = append(t.latencies, microseconds)
	if passed {
		t.passed++
	}
}

// Sum adds the callers up, with latencies rounded to three digits.
func (s *Stream) Sum(tallies []Tally, seconds float64) Result {
	sum := Result{Sent: s.Sent(), Seconds: seconds, Microseconds: [][2]int64{}, Errors: map[string]int{}}
	counts := map[int64]int64{}
	for _, tally := range tallies {
		sum.Checks += len(tally.latencies)
		sum.PauseSeconds = math.Max(sum.PauseSeconds, tally.pause.Seconds())
		sum.Passed += tally.passed
		for _, text := range tally.errors {
			sum.Errors[text]++
		}
		for _, latency := range tally.latencies {
			unit := int64(1)
			for latency/unit >= 1000 {
				unit *= 10
			}
			counts[(latency+unit/2)/unit*unit]++
		}
	}
	for latency, count := range counts {
		sum.Microseconds = append(sum.Microseconds, [2]int64{latency, count})
	}
	return sum
}
