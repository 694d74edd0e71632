package quorate

import (
	"context"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quorate/quorate/client/go/internal/rules"
	"github.com/quorate/quorate/client/go/internal/wire"
)

// Beyond this many handlers that go on after their jobs, each takes a slot, so that they cannot pile up.
const overrunsMax = 32

const askEmptyEvery = 20 * time.Millisecond

// overruns are the handlers that go on after their jobs.
type overruns map[*Delivery]struct{}

func (o overruns) note(event slotEvent) {
	switch d := event.job; {
	case d.hasReturned.Load():
		delete(o, d)
	case event.isOverrun:
		if o[d] = struct{}{}; len(o) == overrunsMax+1 {
			d.lease.client.log().Warn("quorate: many handlers are still running after their context was cancelled", "topic", d.lease.topic)
		}
	}
}

func (o overruns) takenSlots() int { return max(len(o)-overrunsMax, 0) }

// A workerRun is one call of Work. The goroutine of dispatch owns its slots, supply and answers.
type workerRun struct {
	*workerContext
	supply   supply
	answers  answers
	running  map[*Delivery]rules.Job
	overruns overruns
	cancel   context.CancelFunc
	failure  atomic.Pointer[error] // The first error that has stopped the worker.
}

// A slotEvent says that a job is over or has a pending result, or else that a handler has returned after its job.
type slotEvent struct {
	job       *Delivery
	isOver    bool
	isPending bool
	needsAck  bool
	isOverrun bool // The handler goes on, and may never end.
}

func (w *workerRun) untilStopped(ctx context.Context) error {
	ctx, w.cancel = context.WithCancel(ctx)
	defer w.cancel()
	w.joinRun(ctx, new(group), new(entryCache))
	w.running, w.overruns = map[*Delivery]rules.Job{}, overruns{}
	w.supply = newSupply(w.workerContext, maps.Values(w.running), w.stop)
	w.answers = answers{consumer: w.supply.consumer, acked: make(chan int)}
	drained := make(chan struct{})
	answered := make(chan struct{})
	started := w.client.work.start(func() {
		if !w.UntilEmpty {
			w.committer.room.Lease = w.Lease
			for _, ticker := range w.tickers {
				w.requests.start(func() { w.stop(ticker.run(ctx, w.requests)) })
			}
		}
		if err := w.setUpTask(ctx); err != nil {
			w.stop(err)
		} else if w.UntilEmpty {
			w.requests.start(func() { w.stop(w.waitUntilEmpty(ctx)) })
		}
		w.requests.start(func() { w.client.keepPresence(ctx, []source{w.source}, w.Concurrency) })
		w.dispatch(ctx, sync.OnceFunc(func() { close(drained) }))
		<-w.requests.finish()
		close(answered)
	})
	if !started {
		return ErrClosed
	}
	<-drained
	select {
	case <-answered:
	case <-time.After(closeWithin): // In an outage, the last answers go on in the background.
	}
	return orZero(w.failure.Load())
}

// stop drops an error that comes after the stop, because that is only its consequence.
func (w *workerRun) stop(err error) {
	if err != nil && !isClosed(w.stopping) {
		w.failure.CompareAndSwap(nil, &err)
	}
	w.cancel()
}

// dispatch returns when ctx has ended and all jobs are answered. It calls drained as soon as no
// handler may go on.
func (w *workerRun) dispatch(ctx context.Context, drained func()) {
	events, ended := make(chan slotEvent, rules.PrefetchMax), make(chan struct{})
	defer close(ended)
	w.report = func(event slotEvent) {
		select {
		case events <- event:
		case <-ended:
		}
	}
	stop, closing := ctx.Done(), w.client.open.Done()
	var grace, readyCheck, stallCheck <-chan time.Time
	var stall stallWatch
	removals, leave := w.client.removals.listen(w.source)
	defer leave()
	for {
		w.answers.sendAcks(w.supply.waitsForAcks())
		if ctx.Err() == nil {
			w.startJobs(ctx)
		} else if w.supply.giveBackReady(); len(w.running) == 0 {
			if drained(); w.supply.fetched == nil && w.answers.sent == 0 {
				return
			}
		}
		if readyCheck == nil && len(w.supply.ready) > 0 {
			readyCheck = time.After(readyCheckEvery)
		}
		select {
		case event := <-events:
			now := time.Now()
			w.note(event, now)
			for range len(events) {
				w.note(<-events, now)
			}
		case messages := <-w.supply.fetched:
			w.supply.fetched = nil
			w.supply.admit(messages)
		case <-removals.arrived:
			w.dropRemoved(removals.take())
		case limits := <-w.supply.limits:
			w.supply.limits = nil
			w.supply.prefetch.NoteLimits(limits, time.Now())
		case count := <-w.answers.acked:
			w.answers.sent -= count
		case <-readyCheck:
			readyCheck = nil
		case <-stop:
			stop, grace = nil, time.After(w.Grace)
			stall.graceEndsAt, stallCheck = time.Now().Add(w.Grace), time.After(0)
		case <-stallCheck:
			stallCheck = time.After(stallCheckEvery)
			if stall.isStalled(maps.Keys(w.running)) {
				grace, stallCheck = time.After(0), nil
			}
		case <-closing:
			w.stop(ErrClosed)
			closing, stop, grace = nil, nil, time.After(0)
		case <-grace:
			for d := range w.running {
				d.giveUpAfterGrace()
			}
			drained()
		}
	}
}

func (w *workerRun) startJobs(ctx context.Context) {
	now := time.Now()
	free := max(w.Concurrency-len(w.running)-w.overruns.takenSlots(), 0)
	for ; w.supply.hasNext(free > 0, now); free-- {
		m, begunAt := w.supply.take(), time.Now()
		w.running[startDelivery(w.workerContext, m, begunAt)] = rules.Job{Tenant: m.tenant, BegunAt: begunAt}
	}
	w.supply.fill(ctx, free, &w.answers, now)
}

func (w *workerRun) dropRemoved(receipts []string) {
	w.supply.dropRemoved(receipts)
	for d := range w.running {
		if slices.Contains(receipts, d.lease.receipt) {
			d.lease.lose("it was removed")
		}
	}
}

func (w *workerRun) note(event slotEvent, now time.Time) {
	d := event.job
	if w.overruns.note(event); !event.isOver {
		return
	}
	if event.needsAck {
		w.answers.ack(d.lease.receipt)
	}
	w.supply.prefetch.NoteEnd(w.running[d], now)
	delete(w.running, d)
}

// setUpTask waits until the topic of a task is set up.
func (w *workerRun) setUpTask(ctx context.Context) error {
	if w.task == nil {
		return nil
	}
	var warnedAt time.Time
	for {
		err := w.task.ensure(ctx)
		if lacksRoom(err) {
			return nil // Only workers can drain a full node. Each delivery tries the set-up again.
		}
		if w.UntilEmpty || ctx.Err() != nil || !isTransient(err) {
			return err
		}
		if time.Since(warnedAt) > time.Minute {
			warnedAt = time.Now()
			w.client.log().Warn("quorate: the worker of a task cannot take jobs yet", "topic", w.topic, "error", err)
		}
		sleep(ctx, time.Second)
	}
}

func (w *workerRun) waitUntilEmpty(ctx context.Context) error {
	for {
		if hasWork, err := w.hasWork(ctx); err != nil || !hasWork || !sleep(ctx, askEmptyEvery) {
			return err
		}
	}
}

// hasWork reports whether the group has a leased job, or one that could run now.
func (w *workerContext) hasWork(ctx context.Context) (bool, error) {
	info, err := call[wire.Map](ctx, w.client, read("QINFO", w.topic))
	// For a group that does not exist, FETCH has the error.
	name := w.groupName()
	hasWork := name != "default"
	for _, row := range wire.As[[]any](info.Get("groups")) {
		if g := wire.As[wire.Map](row); g.Text("group") == name {
			hasWork = g.Int("unacknowledged") > 0 || g.Int("paused") == 0 && g.Int("ready") > w.pausedJobs(ctx, info)
		}
	}
	return hasWork, err
}

// pausedJobs counts the ready jobs of paused tenants.
func (w *workerContext) pausedJobs(ctx context.Context, info wire.Map) (count int64) {
	if info.Int("paused_tenants") == 0 {
		return 0
	}
	rows, _ := call[[]any](ctx, w.client, read(w.command("QTENANTS", "COUNT", "10000")...))
	for _, row := range rows {
		if tenant := wire.As[wire.Map](row); tenant.Text("held_by") == "pause" {
			count += tenant.Int("ready")
		}
	}
	return count
}
