package quorate

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quorate/quorate/client/go/internal/wire"
)

// Job is what a handler gets.
type Job[T any] struct {
	*Delivery
	Body T
}

// Delivery is a [Job] without its body. Its methods work until the handler returns.
//
// Jobs of two topics can have the same ID. So a key or a lock that is named after a job needs
// Topic and ID, and the worker's group if there are several. For other systems, use
// [Delivery.IdempotencyKey].
type Delivery struct {
	Topic       string
	ID          int64 // The id that Publish has returned.
	Attempt     int   // The number of this delivery, from 1.
	Failures    int   // The earlier deliveries that were failures.
	LastAttempt bool  // A failure now makes the job a dead letter.
	Name        string
	Key         string
	Tenant      string
	Age         time.Duration // From the publication to the delivery.
	Headers     map[string]string
	DeadLetter  *DeadLetter // It is nil unless the job is one.
	// ScheduledAt is the time, in UTC, for which the [Schedule] of a task has planned the job. It is zero
	// for other jobs.
	ScheduledAt time.Time

	worker       *workerContext
	lease        jobLease
	guard        callGuard
	tx           Tx
	locks        jobLocks
	loan         jobLoan
	progress     progress
	replay       *replay // It is nil unless the job has entries.
	suspect      *suspect
	isCounted    bool                      // By process, whose mutex guards this.
	steps        atomic.Pointer[stepCalls] // Most jobs have none, so the first call creates them.
	limit        countdown
	stopWatching func() bool // Ends the watch for the loss of the connection.
	wasWoken     bool        // See Delivery.wake.
	hasReturned  atomic.Bool
	hasSucceeded atomic.Bool  // The handler has returned nil.
	hasWarned    atomic.Bool  // Of a late call.
	refusals     atomic.Int64 // The calls after the end of the delivery.
	isRefusing   atomic.Bool  // A refused call is in its pause.

	mu         sync.Mutex         // Guards the fields below, and changes of Failures.
	readUnder  map[string][]*Lock // By key: the locks of the client that the handler held at its last read.
	listeners  []func(error)
	hasOutcome bool
	outcome    error
}

// DeadLetter says where and why a job has died.
type DeadLetter struct {
	Topic, Group string
	Reason       string // Of its last failure. The first line is a summary.
}

type jobKey struct{}

func jobIn(ctx context.Context) *Delivery { return wire.As[*Delivery](ctx.Value(jobKey{})) }

// jobIn returns nil for the job of another client, which may have another cluster, and after the end of the handler.
func (c *Client) jobIn(ctx context.Context) *Delivery {
	if job := jobIn(ctx); job != nil && job.worker.client == c && !job.hasReturned.Load() {
		return job
	}
	return nil
}

var errNoWorker = invalid("the job was not delivered by a worker; in a test, use quoratetest and WorkOptions.UntilEmpty")

// Client returns the client that runs the job, so that a handler needs no global one.
func (d *Delivery) Client() *Client { return d.lease.client }

// Tx returns the transaction that commits with the job if the handler returns nil. The handler may
// run twice, but the transaction takes effect once. After a conflict with a watched key, or at a
// full topic, the job runs again without a failure. [Client.Commit] refuses it.
//
// If one of its commands fails, none takes effect, and the job fails. A command that is added after the
// handler has returned has no effect, and is logged as an error. So wait for each goroutine that adds one.
func (d *Delivery) Tx() *Tx { return &d.tx }

// OnOutcome calls a function when this delivery has ended, for example to end the span of a trace.
// It gets nil if the job is done. Otherwise it gets the error: that of the handler, of the commit, or
// [ErrJobLost]. A worker that dies calls nothing, so work that must follow belongs into [Delivery.Tx].
//
// If the connection breaks during the commit, and the worker cannot find out whether that has taken effect,
// the error matches [ErrInDoubt]. The transaction still commits at most once.
func (d *Delivery) OnOutcome(listener func(err error)) {
	d.mu.Lock()
	d.listeners = append(d.listeners, listener)
	hasOutcome := d.hasOutcome
	d.mu.Unlock()
	if hasOutcome {
		d.report(nil)
	}
}

// Lock waits for a lock that fences the job's transaction, and is released after the commit or the
// failure. The wait does not count for the time limit. After [ErrDeadlock], [ErrFull],
// [ErrUnavailable] or the loss of the lock, the job runs again without a failure.
// With several shards, the name needs the topic's {tag}.
//
// After 10 s in the line, the job lends its slot to the app's other handlers. It takes one again before it goes on.
// Unless ctx has a deadline, [HandlerOptions.LockWait] limits the wait, and the error is then [ErrSuspended].
//
// The lock needs no [Lock.Unlock]. Its TTL is the worker's Lease.
func (d *Delivery) Lock(ctx context.Context, name string) (*Lock, error) {
	return d.LockWith(ctx, name, nil)
}

// LockWith is like [Delivery.Lock], with options. The locks of a job have one owner, so Owner must
// be empty. A second call with this name returns the same lock, and must ask for the same mode.
func (d *Delivery) LockWith(ctx context.Context, name string, options *LockOptions) (*Lock, error) {
	return d.lock(ctx, lockRequest{name: name, wait: lockWait, endsWithJob: true, LockOptions: orZero(options)})
}

// TryLock is like [Delivery.LockWith], but returns [ErrLocked] instead of waiting.
func (d *Delivery) TryLock(ctx context.Context, name string, options *LockOptions) (*Lock, error) {
	return d.lock(ctx, lockRequest{name: name, endsWithJob: true, LockOptions: orZero(options)})
}

func (d *Delivery) lock(ctx context.Context, q lockRequest) (*Lock, error) {
	if d.worker == nil {
		return nil, errNoWorker
	}
	if q.Owner != "" {
		return nil, invalid("the worker chooses the Owner of a job's locks")
	}
	if err := d.admit(); err != nil {
		return nil, fmt.Errorf("%w: %w", errLockAfterEnd, err)
	}
	q.outer = d.worker.client.outerLocks(ctx)
	d.limit.pause()
	defer d.limit.resume()
	return d.locks.take(ctx, q, d)
}

// SetProgress stores a value as JSON, for [Handle.Progress]. It returns [ErrJobLost] if the job was
// removed. An outage or a full cluster does not fail the job. The client logs it, at most once a minute.
//
// The value lasts as long as the job, and then for its [PublishOptions.ResultTTL].
//
// While the handler repeats stored calls, only its last report is written.
func (d *Delivery) SetProgress(ctx context.Context, value any) error {
	if d.worker == nil {
		return errNoWorker
	}
	text, err := encodeJSON(subject{use: asProgress}, value)
	if err != nil {
		return err
	}
	if d.replay != nil && d.guard.checkOpen() == nil {
		store := d.stepCalls().store
		if err := store.load(ctx); err != nil || d.replay.holdBack(text, store, &d.guard) {
			return err
		}
	}
	return d.progress.store(ctx, text)
}

// IdempotencyKey returns a UUID for a call to another system, such as a payment, so that a repetition
// has no second effect there. It is the same in each attempt, in each language, and after a retry of
// the dead letter or the restore of this job. It differs for each other job, group, label and cluster.
//
// The keys of a child, and of a job from [Delivery.Tx], follow from this job. So they also stay the same if
// this job publishes it again after a restore.
func (d *Delivery) IdempotencyKey(label string) (string, error) {
	if d == nil || d.worker == nil {
		return "", errNoWorker
	}
	return idempotencyKey(append(d.lease.identityParts(), label)...), nil
}
