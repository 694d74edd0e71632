package main

import (
	"context"
	"flag"
	"fmt"
	"os"
	"runtime"
	"runtime/pprof"
	"strings"
	"sync/atomic"

	quorate "github.com/quorate/quorate/client/go"
)

var (
	server     = flag.String("server", "quorate-server", "an optimized build")
	memoryJobs = flag.Int("memory-jobs", 1_000_000, "jobs over which the memory is shown")
	profile    = flag.String("profile", "", "a file for the CPU profile of Quorate's last turn")
)

func startQuorate(s *servers) (q *quorate.Client, stop func()) {
	a := freeAddresses(9)
	for i := range 3 {
		s.start(*server, fmt.Sprint("--node-id=", i+1), fmt.Sprint("--data-dir=", s.directory, "/", i),
			"--listen="+a[i], "--peer-listen="+a[3+i], "--admin-listen="+a[6+i],
			fmt.Sprintf("--initial-cluster=1=%s,2=%s,3=%s", a[3], a[4], a[5]))
	}
	for _, address := range a[:3] {
		node := must(quorate.New("quorate://"+address, nil))
		must(node.Do(ctx, "READY"))
		node.Close()
	}
	q = must(quorate.Connect(ctx, "quorate://"+strings.Join(a[:3], ","), nil))
	if *profile != "" {
		check(pprof.StartCPUProfile(must(os.Create(*profile))))
	}
	return q, func() {
		pprof.StopCPUProfile()
		q.Close()
	}
}

func quorateLocks(names int) measurement {
	return func(s *servers) []float64 {
		q, stop := startQuorate(s)
		defer stop()
		return cycleRate(func(i int) { check(must(q.Lock(ctx, fmt.Sprint("lock", i%names), nil)).Unlock(ctx)) })
	}
}

var task = quorate.DefineTask[int, int]("jobs", quorate.TaskOptions{Keep: keep})

func submit(q *quorate.Client, name string) *quorate.Handle[int] {
	return must(task.On(q).Submit(ctx, 1, &quorate.PublishOptions{Name: name}))
}

func work(until context.Context, q *quorate.Client, handle func()) {
	app := quorate.NewApp()
	quorate.AddHandler(app, task, func(_ context.Context, job *quorate.Job[int]) (int, error) {
		handle()
		return job.Body, nil
	}, nil)
	check(app.Run(until, q, &quorate.RunOptions{Concurrency: *goroutines}))
}

func quorateJobs(s *servers) []float64 {
	q, stop := startQuorate(s)
	defer stop()
	return jobSystem{
		submit: func(name string) func() {
			handle := submit(q, name)
			return func() { must(handle.Result(ctx)) }
		},
		start: func(handle func()) func() {
			running, cancel := context.WithCancel(ctx)
			stopped := make(chan struct{})
			go func() {
				defer close(stopped)
				work(running, q, handle)
			}()
			return func() {
				cancel()
				<-stopped
			}
		},
		isDrained: func() bool { return must(q.Do(ctx, "QINFO", task.Topic())).(map[string]any)["messages"] == int64(0) },
	}.rates()
}

func quorateMemory(s *servers) []float64 {
	q, stop := startQuorate(s)
	defer stop()
	published := make(chan float64)
	go func() {
		published <- rate(func(step int) bool { return step <= *memoryJobs }, func(int) { submit(q, randomName()) })
	}()
	handled, finish := context.WithCancel(ctx)
	defer finish()
	var count atomic.Int64
	work(handled, q, func() {
		done := int(count.Add(1))
		if done%max(*memoryJobs/5, 1) == 0 {
			var memory runtime.MemStats
			runtime.GC()
			runtime.ReadMemStats(&memory)
			fmt.Printf("after %7d jobs: %.1f MiB of live heap, %d goroutines\n",
				done, float64(memory.HeapAlloc)/(1<<20), runtime.NumGoroutine())
		}
		if done == *memoryJobs {
			finish()
		}
	})
	return []float64{<-published}
}
