package main

import (
	"context"
	"flag"
	"fmt"
	"net"
	"time"

	"github.com/hibiken/asynq"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.uber.org/zap"
)

var (
	etcd  = flag.String("etcd", "etcd", "the program")
	redis = flag.String("redis", "redis-server", "the program")
)

func etcdLocks(names int) measurement {
	return func(s *servers) []float64 {
		a := freeAddresses(6)
		for i := range 3 {
			s.start(*etcd, fmt.Sprint("--name=n", i), fmt.Sprint("--data-dir=", s.directory, "/", i), "--log-level=error",
				"--listen-client-urls=http://"+a[i], "--advertise-client-urls=http://"+a[i],
				"--listen-peer-urls=http://"+a[3+i], "--initial-advertise-peer-urls=http://"+a[3+i],
				fmt.Sprintf("--initial-cluster=n0=http://%s,n1=http://%s,n2=http://%s", a[3], a[4], a[5]))
		}
		waitForListeners(a[:3]...)
		client := must(clientv3.New(clientv3.Config{Endpoints: a[:3], Logger: zap.NewNop()}))
		defer client.Close()
		// Each goroutine keeps its session, so a cycle pays for no lease.
		var mutexes []*concurrency.Mutex
		for i := range *goroutines {
			mutexes = append(mutexes, concurrency.NewMutex(must(concurrency.NewSession(client)), fmt.Sprint("lock", i%names)))
		}
		return cycleRate(func(i int) {
			check(mutexes[i].Lock(ctx))
			check(mutexes[i].Unlock(ctx))
		})
	}
}

func asynqJobs(s *servers) []float64 {
	address := freeAddresses(1)[0]
	host, port, _ := net.SplitHostPort(address)
	s.start(*redis, "--bind", host, "--port", port, "--dir", s.directory, "--save", "", "--appendonly", "yes", "--appendfsync", "always")
	waitForListeners(address)
	options := asynq.RedisClientOpt{Addr: address, PoolSize: 2 * *goroutines}
	client, inspector := asynq.NewClient(options), asynq.NewInspector(options)
	defer client.Close()
	defer inspector.Close()
	// asynq polls for jobs, by default once a second, and has no call that waits for a result.
	const pollEvery = time.Millisecond
	worker := asynq.NewServer(options, asynq.Config{Concurrency: *goroutines, LogLevel: asynq.ErrorLevel, TaskCheckInterval: pollEvery})
	return jobSystem{
		submit: func(name string) func() {
			must(client.Enqueue(asynq.NewTask("jobs", []byte("1")), asynq.TaskID(name), asynq.Retention(keep)))
			return func() {
				for must(inspector.GetTaskInfo("default", name)).State != asynq.TaskStateCompleted {
					time.Sleep(pollEvery)
				}
			}
		},
		start: func(handle func()) func() {
			check(worker.Start(asynq.HandlerFunc(func(_ context.Context, job *asynq.Task) error {
				handle()
				_, err := job.ResultWriter().Write(job.Payload())
				return err
			})))
			return worker.Shutdown
		},
		isDrained: func() bool { return len(must(inspector.ListActiveTasks("default"))) == 0 },
	}.rates()
}

func waitForListeners(addresses ...string) {
	for _, address := range addresses {
		waitUntil(func() bool {
			socket, err := net.Dial("tcp", address)
			return err == nil && socket.Close() == nil
		})
	}
}
