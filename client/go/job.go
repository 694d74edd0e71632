package quorate

import (
	"cmp"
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

	worker       *worker
	receipt      string
	isDeadLetter bool
	row          any // Of FETCH.
	lease        lease
	tx           Tx
	stopWatching func() bool
	begunAt      time.Time
	wasWoken     bool // See worker.woken.
	ending       ending
	refusals     refusals
	hasReturned  atomic.Bool
	hasSucceeded atomic.Bool // The handler has returned nil, and no late call was reported yet.
	limit        countdown
	progress     progressState
	steps        atomic.Pointer[steps]

	locking turn // Held during Lock.
	mu      sync.Mutex
	locks   []*Lock
	// For OnOutcome.
	listeners           []func(error)
	hasOutcome          bool
	outcome             error
	hasLockOutsideSteps atomic.Bool
	// The last error of Lock that came from a full or unavailable cluster.
	lockRefusal atomic.Pointer[error]
}

// DeadLetter says where and why a job has died.
type DeadLetter struct {
	Topic, Group string
	Reason       string // Of its last failure. The first line is a summary.
}

type jobKey struct{}

func jobIn(ctx context.Context) *Delivery { return wire.As[*Delivery](ctx.Value(jobKey{})) }

// Tx returns the transaction that commits with the job if the handler returns nil. The handler may
// run twice, but the transaction takes effect once. After a conflict with a watched key, or at a
// full topic, the job runs again without a failure. [Client.Commit] refuses it.
//
// If one of its commands fails, the job fails with [Options.Strict]. Otherwise the job is done, the
// other commands take effect, and the worker logs the error.
func (d *Delivery) Tx() *Tx { return &d.tx }

// OnOutcome calls a function when this delivery has ended, for example to end the span of a trace.
// It gets nil if the job is done. Otherwise it gets the error: that of the handler, of the commit, or
// [ErrJobLost]. A worker that dies calls nothing, so work that must follow belongs into [Delivery.Tx].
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
	d.limit.pause()
	defer d.limit.resume()
	if err := d.locking.take(ctx); err != nil {
		return nil, err
	}
	defer d.locking.give()
	q.TTL = cmp.Or(q.TTL, d.lease.ttl)
	for _, held := range d.heldLocks() {
		if q.Owner = held.owner; held.name != q.name {
			continue
		}
		if held.mode != q.mode() {
			return nil, invalid("the job holds the lock %q in another mode; use the same one in each call", q.name)
		}
		return held, nil
	}
	if err := d.checkShard(ctx, q.name); err != nil {
		return nil, err
	}
	lock, err := d.waitForLock(ctx, q)
	if isTransient(err) {
		d.lockRefusal.Store(&err)
	}
	if err != nil {
		return nil, err
	}
	lock.mode = q.mode()
	d.mu.Lock()
	d.locks = append(d.locks, lock)
	d.mu.Unlock()
	if d.ending.refusal() != nil {
		lock.release(ctx)
		return nil, errLockAfterEnd
	}
	if d.ending.runningCall() != stepCall {
		d.hasLockOutsideSteps.Store(true)
	}
	d.tx.Fence(lock)
	d.worker.client.work.start(func() {
		if await(d.lease.ctx, lock.Context().Done()) && lock.loss() != nil {
			d.lease.end(fmt.Errorf("%w: %w", ErrJobLost, lock.loss()))
		}
	})
	return lock, nil
}

// waitForLock ends with the delivery, also if ctx does not come from the handler's context.
func (d *Delivery) waitForLock(ctx context.Context, q lockRequest) (*Lock, error) {
	waiting, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	stop := context.AfterFunc(d.lease.ctx, func() { cancel(context.Cause(d.lease.ctx)) })
	defer stop()
	lock, err := d.worker.client.lock(waiting, q)
	if ctx.Err() == nil && isCancellation(waiting, err) {
		return nil, fmt.Errorf("%w: %w", errLockAfterEnd, err)
	}
	return lock, err
}

var errLockAfterEnd = fmt.Errorf("%w: it is over, so it cannot take a lock", ErrJobLost)

var errNoWorker = invalid("the job comes from no worker; in a test, use quoratetest and WorkOptions.UntilEmpty")

func (d *Delivery) heldLocks() []*Lock {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.locks
}

func (d *Delivery) checkShard(ctx context.Context, name string) error {
	topic := wire.TopicName(d.worker.topic)
	if wire.Tag(name) == wire.Tag(topic) {
		return nil
	}
	shards, err := d.worker.client.shardCount(ctx)
	if err == nil && wire.Shard(name, shards) != wire.Shard(topic, shards) {
		return invalid("the lock %q is in another shard than its job; put {%s} into its name", name, wire.Tag(topic))
	}
	return err
}

func (d *Delivery) renewal() []string {
	return d.worker.command("EXTEND", d.receipt, "LEASE", millis(d.lease.ttl))
}
