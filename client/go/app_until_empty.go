package quorate

// The run of an app in a test.

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/quorate/quorate/client/go/internal/rules"
	"github.com/quorate/quorate/client/go/internal/wire"
)

const askEmptyEvery = 20 * time.Millisecond

func (r *appRun) untilEmpty() error {
	if err := r.setUp(func(w *workerContext) error { return w.task.ensure(r.ctx) }); err != nil {
		return err
	}
	var failed jobErrors
	if !r.IgnoreJobErrors {
		for _, w := range r.workers {
			w.onOutcome = failed.note
		}
	}
	waited := make(chan error, 1)
	err := r.work(func() {
		r.requests.start(func() {
			err := r.waitUntilEmpty()
			r.stop(err)
			waited <- err
		})
	})
	if err != nil {
		return err
	}
	return cmp.Or(<-waited, failed.first())
}

func (r *appRun) waitUntilEmpty() error {
	for {
		if isEmpty, err := r.isEmpty(); isEmpty || err != nil {
			return err
		}
		if !sleep(r.ctx, askEmptyEvery) {
			return contextError(r.ctx)
		}
	}
}

func (r *appRun) isEmpty() (bool, error) {
	before := r.slots.activity()
	if !before.isIdle {
		return false, nil
	}
	for _, w := range r.workers {
		if hasWork, err := w.hasWork(r.ctx); hasWork || err != nil {
			return false, inTopic(w.topic, err)
		}
	}
	// A job that runs during the pass may add work to a task that was checked before.
	return r.slots.activity() == before, nil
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

// jobErrors has the jobs whose latest delivery has ended with an error, the oldest first.
type jobErrors struct {
	mu     sync.Mutex
	failed []jobError
}

type jobError struct {
	from source
	id   int64
	err  error
}

func (e *jobErrors) note(d *Delivery, o rules.Outcome) {
	e.mu.Lock()
	defer e.mu.Unlock()
	from, id := d.lease.source, d.lease.row.Int("first_id")
	e.failed = slices.DeleteFunc(e.failed, func(earlier jobError) bool { return earlier.from == from && earlier.id == id })
	if d.isError(o) {
		e.failed = append(e.failed, jobError{from, id, o.Err})
	}
}

func (e *jobErrors) first() error {
	e.mu.Lock()
	defer e.mu.Unlock()
	if len(e.failed) == 0 {
		return nil
	}
	first := e.failed[0]
	return fmt.Errorf("quorate: the job %d of the topic %q has failed: %w", first.id, first.from.topic, first.err)
}
