package quorate_test

// tests/libraries/apps has the scenarios for one app. These tests are not parallel, because a suspect
// holds up all jobs of the process.

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	quorate "github.com/quorate/quorate/client/go"
	"github.com/quorate/quorate/client/go/quoratetest"
)

func TestASuspectRunsWithoutTheJobsOfOtherClients(t *testing.T) {
	url := quoratetest.Start(t)
	q, p := connect(t, url, nil), startProxy(t, url)
	must(quorate.NewTopic[int](q, "sick").Publish(ctx, 1, nil))
	for range 3 {
		crashing := connect(t, p.url, nil)
		eventually(t, func() bool {
			rows, _ := must(crashing.Do(ctx, "FETCH", "sick", "FULL", "ISOLATE")).([]any)
			return len(rows) == 1
		})
		p.disconnect()
		eventually(t, func() bool { return field(q, "QINFO", "sick", "unacknowledged") == 0 })
		crashing.Close()
	}
	var running, overlaps atomic.Int64
	began, proceed := make(chan string, 3), make(chan struct{})
	work := func(topic string) {
		background(t, func(ctx context.Context) error {
			return quorate.NewTopic[int](connect(t, url, nil), topic).Work(ctx, func(_ context.Context, job intJob) error {
				overlaps.Add(running.Add(1) - 1)
				defer running.Add(-1)
				began <- fmt.Sprint(job.Topic, job.Body)
				<-proceed
				return nil
			}, &quorate.WorkOptions{Concurrency: 2})
		})
	}
	healthy := quorate.NewTopic[int](q, "healthy")
	must(healthy.Publish(ctx, 1, nil))
	work("healthy")
	equal(t, <-began, "healthy1")
	work("sick")
	eventually(t, quorate.HasSuspect)
	must(healthy.Publish(ctx, 2, nil))
	for _, next := range []string{"sick1", "healthy2"} {
		proceed <- struct{}{}
		equal(t, <-began, next)
	}
	close(proceed)
	equal(t, overlaps.Load(), 0)
}

func TestTheStopOfASecondWorkerOfAClientIsAnnouncedToo(t *testing.T) {
	url := quoratetest.Start(t)
	p := startProxy(t, url)
	q, direct := connect(t, p.url, &quorate.Options{RetryFor: time.Second}), connect(t, url, nil)
	served := func(count int) func() bool {
		return func() bool { return p.requests.count("QSERVE") >= count }
	}
	background(t, func(ctx context.Context) error { return quorate.NewTopic[int](q, "first").Work(ctx, pass, nil) })
	eventually(t, served(1))
	topic := quorate.NewTopic[int](direct, "second")
	id := must(topic.Publish(ctx, 1, nil))
	running, stop := context.WithCancel(ctx)
	defer stop()
	began := make(chan struct{})
	background(t, func(context.Context) error {
		return quorate.NewTopic[int](q, "second").Work(running, func(ctx context.Context, _ intJob) error {
			close(began)
			<-ctx.Done()
			return nil
		}, nil)
	})
	<-began
	eventually(t, served(2))
	stop()
	eventually(t, served(4))
	p.close()
	eventually(t, func() bool { return field(direct, "QINFO", "second", "unacknowledged") == 0 })
	equal(t, stateOf(topic, id), "ready 0")
}
