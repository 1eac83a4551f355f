package stream

import (
	"os"
	"syscall"
	"time"
	"unsafe"
)

const clockMonotonic = 1

// Alarm wakes one goroutine within microseconds of a time. The timers of Go's runtime are up to a millisecond late.
type Alarm struct {
	descriptor uintptr
	file       *os.File
}

// NewAlarm makes a timer of the kernel. It panics if the process has no descriptor left.
func NewAlarm() *Alarm {
	descriptor, _, failure := syscall.RawSyscall(syscall.SYS_TIMERFD_CREATE, clockMonotonic, syscall.O_NONBLOCK, 0)
	if failure != 0 {
		panic(failure)
	}
	return &Alarm{descriptor, os.NewFile(descriptor, "alarm")}
}

// WaitUntil returns at that time, or at once if it has passed.
func (a *Alarm) WaitUntil(due time.Time) {
	left := time.Until(due)
	if left <= 0 {
		return
	}
	setting := struct{ interval, first syscall.Timespec }{first: syscall.NsecToTimespec(left.Nanoseconds())}
	_, _, failure := syscall.RawSyscall6(
		syscall.SYS_TIMERFD_SETTIME, a.descriptor, 0, uintptr(unsafe.Pointer(&setting)), 0, 0, 0)
	if failure != 0 {
		panic(failure)
	}
	var expirations [8]byte
	if _, err := a.file.Read(expirations[:]); err != nil {
		panic(err)
	}
}

func (a *Alarm) Close() error { return a.file.Close() }
