// Command relay puts a distance between nodes on loopback: it passes their bytes on, later by a fixed time.
//
// Usage: relay -delay 1ms FROM=TO ..., where it listens at each address FROM and connects to its TO.
// Unlike the kernel's netem, which not every kernel has, it needs no root.
package main

import (
	"flag"
	"log"
	"net"
	"runtime"
	"strings"
	"time"

	"../stream"
)

const (
	readBytes     = 256 << 10
	piecesEnRoute = 1024
)

// piece is what one read has returned.
type piece struct {
	bytes []byte
	due   time.Time
}

// carry copies one direction of a connection, and closes the far side after the last byte.
func carry(from, to net.Conn, delay time.Duration) {
	pieces := make(chan piece, piecesEnRoute)
	go func() {
		defer close(pieces)
		buffer := make([]byte, readBytes)
		for {
			count, err := from.Read(buffer)
			if err != nil {
				return
			}
			pieces <- piece{append([]byte(nil), buffer[:count]...), time.Now().Add(delay)}
		}
	}()
	alarm := stream.NewAlarm()
	defer alarm.Close()
	defer to.Close()
	for each := range pieces {
		alarm.WaitUntil(each.due)
		if _, err := to.Write(each.bytes); err != nil {
			from.Close()
		}
	}
}

func serve(listener net.Listener, target string, delay time.Duration) {
	for {
		near, err := listener.Accept()
		if err != nil {
			log.Fatal(err)
		}
		far, err := net.Dial("tcp", target)
		if err != nil {
			near.Close() // The node does not listen yet, and its peer will dial again.
			continue
		}
		go carry(near, far, delay)
		go carry(far, near, delay)
	}
}

func main() {
	delay := flag.Duration("delay", time.Millisecond, "how much later the bytes arrive, in each direction")
	flag.Parse()
	runtime.GOMAXPROCS(1) // A second thread would spin on a core that the nodes need.
	for _, route := range flag.Args() {
		address, target, _ := strings.Cut(route, "=")
		listener, err := net.Listen("tcp", address)
		if err != nil {
			log.Fatal(err)
		}
		go serve(listener, target, *delay)
	}
	select {}
}
