// Package cpu reads the CPU time of this process.
package cpu

import (
	"syscall"
	"time"
)

// Time returns the time in user mode and in the kernel, of all threads.
func Time() time.Duration {
	var usage syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &usage); err != nil {
		panic(err)
	}
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}
