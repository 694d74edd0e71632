package main

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

const keep = 7 * 24 * time.Hour

var (
	goroutines = flag.Int("goroutines", 64, "callers, and handlers")
	duration   = flag.Duration("time", 5*time.Second, "of a turn with locks, or with one job at a time")
	jobs       = flag.Int("jobs", 100_000, "of a turn with jobs")
	dataDir    = flag.String("data-dir", os.TempDir(), "a directory on the disk to measure")

	ctx = context.Background()
)

type measurement func(*servers) []float64

func (m measurement) run() []float64 {
	s := &servers{directory: must(os.MkdirTemp(*dataDir, "quorate-bench-"))}
	defer s.stop()
	return m(s)
}

type servers struct {
	directory string
	processes []*exec.Cmd
}

func (s *servers) start(program string, args ...string) {
	process := exec.Command(program, args...)
	process.Env, process.SysProcAttr = []string{}, &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	check(process.Start())
	s.processes = append(s.processes, process)
}

func (s *servers) stop() {
	for _, process := range s.processes {
		process.Process.Kill()
		process.Wait()
	}
	os.RemoveAll(s.directory)
}

func freeAddresses(count int) (addresses []string) {
	for range count {
		listener := must(net.Listen("tcp", "127.0.0.1:0"))
		defer listener.Close()
		addresses = append(addresses, listener.Addr().String())
	}
	return addresses
}

// rate repeats a step in all goroutines while goesOn allows it, and returns the steps per second.
func rate(goesOn func(step int) bool, step func(goroutine int)) float64 {
	var all sync.WaitGroup
	var steps atomic.Int64
	begunAt := time.Now()
	for i := range *goroutines {
		all.Add(1)
		go func() {
			defer all.Done()
			for goesOn(int(steps.Add(1))) {
				step(i)
			}
		}()
	}
	all.Wait()
	return float64(int(steps.Load())-*goroutines) / time.Since(begunAt).Seconds()
}

func cycleRate(cycle func(goroutine int)) (perSecond []float64) {
	for _, length := range []time.Duration{time.Second, *duration} { // The first one warms up.
		end := time.Now().Add(length)
		perSecond = []float64{rate(func(int) bool { return time.Now().Before(end) }, cycle)}
	}
	return perSecond
}

// A jobSystem runs jobs that do nothing but return a result.
type jobSystem struct {
	// submit returns a function that waits for the job's result.
	submit func(name string) (awaitResult func())
	// start starts a worker that calls handle for each job.
	start func(handle func()) (stop func())
	// isDrained reports whether all handled jobs are committed.
	isDrained func() bool
}

func randomName() string { return fmt.Sprintf("order:%016x", rand.Uint64()) }

// rates returns the jobs per second for the submit, the drain, and the way of single jobs through an idle worker.
func (s jobSystem) rates() []float64 {
	submitted := rate(func(step int) bool { return step <= *jobs }, func(int) { s.submit(randomName()) })

	handled := make(chan struct{})
	var count atomic.Int64
	begunAt := time.Now()
	stop := s.start(func() {
		if int(count.Add(1)) == *jobs {
			close(handled)
		}
	})
	defer stop()
	<-handled
	waitUntil(s.isDrained)
	drained := float64(*jobs) / time.Since(begunAt).Seconds()

	results := 0
	for begunAt = time.Now(); time.Since(begunAt) < *duration; results++ {
		awaitResult := s.submit(randomName())
		awaitResult()
	}
	return []float64{submitted, drained, float64(results) / time.Since(begunAt).Seconds()}
}

func waitUntil(holds func() bool) {
	for end := time.Now().Add(time.Minute); !holds(); time.Sleep(5 * time.Millisecond) {
		if time.Now().After(end) {
			panic("a server has not answered for a minute")
		}
	}
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}
