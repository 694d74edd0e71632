package quorate

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"time"
)

// WorkOptions are the options of a worker.
type WorkOptions struct {
	// Concurrency is how many handlers run at a time. The default is 1.
	Concurrency int
	// Group is a consumer group that GROUPADD has added. Each group gets every job.
	Group string
	// Lease is how long a job stays with a worker that is frozen or cut off. The worker renews it.
	// It must outlast the download of the jobs that are fetched together. The default is 30 s.
	Lease time.Duration
	// TimeLimit fails a longer job, ends its context and frees its slot. By default there is none.
	// Beyond 32 handlers that still run after their limit, each takes a slot again.
	TimeLimit time.Duration
	// Grace is how long running jobs may go on when the worker stops. The default is 30 s, and a
	// negative time means none. Set it below the time after which the process is killed.
	Grace time.Duration
	// Detached lets jobs go on when the client changes to another node. In return, the jobs of a
	// dead worker wait for the end of their lease, and each counts as a failure.
	Detached bool
	// RetryWrongShape makes it a failure if a body is JSON, but no T. The job is then retried, so that
	// a newer worker can take it during a deploy. By default, it becomes a dead letter at once.
	RetryWrongShape bool
	// ResultsInHistory also puts the result of each job into its event, if the topic has a history. There it
	// takes no memory, and [Handle.Result] finds it after its ResultTTL. An event holds up to 64 KiB.
	ResultsInHistory bool
	// Schedules publish jobs to the topic.
	Schedules []Schedule
	// UntilEmpty is for tests: the worker stops when its group has no ready or leased job. It runs
	// no schedule, and waits neither for a pause nor for delayed jobs, such as one that has just
	// failed. No commit waits for room.
	UntilEmpty bool
}

// Work runs the handler for each job until the context ends, and outlasts outages. It then gives
// running jobs their grace, returns all others without a failure, and returns nil. It stops with an
// error only if a person must help, as with [ErrAuth], or at [Client.Close].
//
// If the handler returns nil, the job commits with [Delivery.Tx]. An error or a panic is a failure,
// and its text is stored as the reason. [Postpone], [RetryAfter] and [Reject] choose other
// outcomes. A body that is no T makes the job a dead letter at once; see [WorkOptions.RetryWrongShape].
//
// If a topic, the memory or a disk is full, the worker repeats the commit for up to a lease. Then
// the job runs again after a growing delay, without a failure.
//
// The handler's context has the values of ctx. It ends with the cause [ErrJobLost] if the job can
// no longer commit: it was removed, or its lease, connection, lock, time limit or grace has ended.
func (t *Topic[T]) Work(ctx context.Context, handler func(context.Context, *Job[T]) error, options *WorkOptions) error {
	if handler == nil {
		return invalid("the handler is nil")
	}
	withResult := func(ctx context.Context, job *Job[T]) (any, error) { return nil, handler(ctx, job) }
	return (&Task[T, any]{*t}).Work(ctx, withResult, options)
}

// Work is like [Topic.Work]. The result of a submitted job commits with it. One that cannot be
// encoded, or has more than about 8 MiB, makes the job a dead letter at once.
//
// For tasks of [DefineTask], prefer an [App], which runs many with one limit and one stop.
func (t *Task[T, R]) Work(ctx context.Context, handler func(context.Context, *Job[T]) (R, error), options *WorkOptions) error {
	w, err := t.newWorker(handler, orZero(options))
	if err != nil {
		return err
	}
	return (&workerRun{workerContext: w}).untilStopped(ctx)
}

// newWorker checks the options, and sends nothing.
func (t *Task[T, R]) newWorker(handler func(context.Context, *Job[T]) (R, error), o WorkOptions) (*workerContext, error) {
	if t.task != nil {
		var err error
		if o, err = t.task.workOptions(o); err != nil {
			return nil, err
		}
	}
	o.Concurrency, o.Lease, o.Grace = cmp.Or(o.Concurrency, 1), cmp.Or(o.Lease, 30*time.Second), cmp.Or(o.Grace, 30*time.Second)
	switch {
	case handler == nil:
		return nil, invalid("the handler is nil")
	case o.Concurrency < 0:
		return nil, invalid("Concurrency is negative")
	case o.Lease < time.Millisecond, o.TimeLimit != 0 && o.TimeLimit < time.Millisecond:
		return nil, invalid("Lease or TimeLimit is below 1 ms; give a time such as 30*time.Second")
	}
	tickers, err := t.tickers(o.Schedules)
	if err != nil {
		return nil, err
	}
	w := &workerContext{client: t.client, task: t.task, source: source{t.name, o.Group}, WorkOptions: o, tickers: tickers}
	w.handler = func(ctx context.Context, d *Delivery, body []byte) (string, error) {
		if t.task != nil { // Without its settings, the topic would forget the name of this job too early.
			d.limit.pause()
			err := t.task.compare(ctx, d.lease.row)
			d.limit.resume()
			if err != nil {
				return "", withoutRoom(err)
			}
		}
		job := &Job[T]{Delivery: d}
		if err := decodeBody(t.codec(), body, &job.Body); err != nil {
			err = fmt.Errorf("the body is not JSON that fits %T: %w", job.Body, err)
			if t.task != nil || o.RetryWrongShape && json.Valid(body) {
				return "", err
			}
			return "", rejection(err)
		}
		wantsResult := d.lease.hasResult() || o.ResultsInHistory && !d.lease.isDeadLetter()
		if wantsResult {
			if err := checkType[R](t.codec(), subject{use: asResult}); err != nil {
				return "", rejection(fmt.Errorf("cannot encode the result: %w", err))
			}
		}
		result, err := handler(ctx, job)
		if d.replay != nil && d.guard.checkOpen() == nil {
			d.replay.end(ctx, &d.progress)
		}
		if err != nil || !wantsResult {
			return "", err
		}
		stored, err := encodeResult(t.codec(), subject{use: asResult}, result)
		if err != nil {
			return "", rejection(fmt.Errorf("cannot encode the result: %w", err))
		}
		// A larger one would commit the child, and still count as failed for its parent.
		if len(stored) > 1<<20 && d.lease.isChild() {
			return "", rejection(fmt.Errorf("the result has %d bytes, but that of a child may have only 1 MiB", len(stored)))
		}
		if len(stored) > eventResultBytesMax && o.ResultsInHistory && t.task == nil {
			w.warnOnce("a result is too large for the history, which keeps up to 65536 bytes", "job", d.ID, "bytes", len(stored))
		}
		return stored, nil
	}
	return w, nil
}
