package quorate

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"
)

// An appRun is an app during one call of Run: the set-up of its topics, its schedules, and its stop.
type appRun struct {
	RunOptions
	client     *Client
	workers    []*workerContext
	slots      *sharedSlots
	requests   group           // Of all workers.
	ctx        context.Context // Ends at the stop.
	cancel     context.CancelFunc
	failure    atomic.Pointer[error]  // The first error that has stopped the app.
	setUpFault atomic.Pointer[string] // It is nil when all topics are set up.
}

func newAppRun(ctx context.Context, client *Client, workers []*workerContext, o RunOptions) *appRun {
	r := &appRun{RunOptions: o, client: client, workers: workers}
	r.ctx, r.cancel = context.WithCancel(ctx)
	fault := "the topics are not set up yet"
	r.setUpFault.Store(&fault)
	cache := new(entryCache)
	pending := new(pendingResults)
	for _, w := range workers {
		w.joinRun(r.ctx, &r.requests, cache)
		w.pending = pending
	}
	r.slots = newSharedSlots(r.ctx, workers, o.Concurrency, r.stop)
	return r
}

// stop drops an error that comes after the stop, because that is only its consequence.
func (r *appRun) stop(err error) {
	if err != nil && r.ctx.Err() == nil {
		r.failure.CompareAndSwap(nil, &err)
	}
	r.cancel()
}

func (r *appRun) untilStopped() error {
	return r.work(func() {
		// Jobs need not wait for the set-up, because each delivery checks its own topic.
		r.requests.start(func() {
			if err := r.setUp(r.setUpWithRetries); err != nil {
				r.stop(err)
			}
		})
		for _, w := range r.workers {
			w.committer.room.Lease = w.Lease
			for _, ticker := range w.tickers {
				r.requests.start(func() { r.stop(inTopic(w.topic, ticker.run(r.ctx, &r.requests))) })
			}
		}
	})
}

// work returns after the stop, when all jobs are answered.
func (r *appRun) work(startHelpers func()) error {
	drained := make(chan struct{})
	answered := make(chan struct{})
	isStarted := r.client.work.start(func() {
		startHelpers()
		stopListening := r.slots.start()
		working, endWork := context.WithCancel(r.client.open)
		r.requests.start(func() { r.keepPresence(working) })
		if !await(r.client.open, r.ctx.Done()) {
			r.stop(ErrClosed)
		}
		grace, cancel := context.WithTimeout(r.client.open, r.Grace)
		defer cancel()
		r.slots.drain(grace)
		endWork()
		close(drained)
		<-r.requests.finish()
		stopListening()
		close(answered)
	})
	if !isStarted {
		return ErrClosed
	}
	<-drained
	select {
	case <-answered:
	case <-time.After(closeWithin): // In an outage, the last answers go on in the background.
	}
	return orZero(r.failure.Load())
}

func (r *appRun) keepPresence(working context.Context) {
	sources := make([]source, len(r.workers))
	for at, w := range r.workers {
		sources[at] = w.source
	}
	r.client.keepPresence(r.ctx, working, sources, r.Concurrency)
}

func (r *appRun) setUp(setUpTopic func(*workerContext) error) error {
	for _, w := range r.workers {
		if w.task == nil {
			continue
		}
		if err := setUpTopic(w); lacksRoom(err) {
			w.task.warnNotSetUp(r.ctx, err) // A deploy must go on, because its workers may drain the node.
		} else if err != nil {
			return inTopic(w.topic, err)
		}
	}
	r.setUpFault.Store(nil)
	return nil
}

func (r *appRun) setUpWithRetries(w *workerContext) error {
	for hasWarned := false; ; hasWarned = true {
		err := w.task.ensure(r.ctx)
		if !isTransient(err) || lacksRoom(err) || r.ctx.Err() != nil {
			return err
		}
		fault := fmt.Sprintf("the topic of the task %q is not set up yet: %s", w.topic, detail(err))
		r.setUpFault.Store(&fault)
		if !hasWarned {
			w.task.warnNotSetUp(r.ctx, err)
		}
		sleep(r.ctx, time.Second)
	}
}
