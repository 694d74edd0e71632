package quorate

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quorate/quorate/client/go/internal/rules"
	"github.com/quorate/quorate/client/go/internal/wire"
)

var errLockAfterEnd = fmt.Errorf("%w: it is over, so it cannot take a lock", ErrJobLost)

// jobLocks are the locks of one delivery. They have one owner, so that the cluster finds their deadlocks.
type jobLocks struct {
	lease          *jobLease
	taking         turn
	mu             sync.Mutex
	locks          []*Lock
	waitEndsAt     atomic.Pointer[time.Time] // Nil unless a call waits; zero if it has no deadline.
	isOutsideSteps atomic.Bool               // A lock was taken while no step ran.
	hasDeadlock    atomic.Bool               // A call of take has ended in one.
	refusal        atomic.Pointer[error]     // The last error of take that came from a full or unavailable cluster.
}

// take fences tx with the lock. The loss of the lock ends the lease of the job.
func (j *jobLocks) take(ctx context.Context, q lockRequest, d *Delivery) (*Lock, error) {
	tx, guard := &d.tx, &d.guard
	if err := j.taking.take(ctx); err != nil {
		return nil, err
	}
	defer j.taking.give()
	q.TTL = cmp.Or(q.TTL, j.lease.ttl)
	q.Owner = fmt.Sprintf("job-%d-%s", j.lease.presentID(), newOwner()) // The id leads an operator to the job.
	for _, held := range j.held() {
		if q.Owner = held.owner; held.name != q.name {
			continue
		}
		if held.mode != q.mode() {
			return nil, invalid("the job holds the lock %q in another mode; use the same one in each call", q.name)
		}
		return held, nil
	}
	if err := j.checkShard(ctx, q.name); errors.Is(err, ErrInvalid) {
		return nil, guard.decide(rejection(err))
	} else if err != nil {
		return nil, err
	}
	lock, err := d.waitForLock(ctx, q)
	if isTransient(err) {
		j.refusal.Store(&err)
	} else if errors.Is(err, ErrDeadlock) {
		j.hasDeadlock.Store(true)
	}
	if err != nil {
		return nil, err
	}
	j.mu.Lock()
	j.locks = append(j.locks, lock)
	j.mu.Unlock()
	if decision, running := guard.state(); !decision.IsOpen() {
		lock.release(ctx)
		return nil, errLockAfterEnd
	} else if running != rules.Step {
		j.isOutsideSteps.Store(true)
	}
	tx.Fence(lock)
	j.lease.client.work.start(func() {
		if await(j.lease.ctx, lock.Context().Done()) && lock.loss() != nil {
			j.lease.end(fmt.Errorf("%w: %w", ErrJobLost, lock.loss()))
		}
	})
	return lock, nil
}

// waitForLock applies LockWait, unless the call has a limit of its own: that of TryLock, or a deadline.
func (d *Delivery) waitForLock(ctx context.Context, q lockRequest) (*Lock, error) {
	if q.wait == 0 {
		return d.locks.waitInLine(ctx, q)
	}
	defer d.worker.supply.slots.lendDuringWait(d)()
	if _, hasDeadline := ctx.Deadline(); hasDeadline || d.worker.LockWait == 0 {
		return d.locks.waitInLine(ctx, q)
	}
	return d.waitWithinLockWait(ctx, q)
}

// waitInLine ends with the delivery, also if ctx does not come from the handler's context.
func (j *jobLocks) waitInLine(ctx context.Context, q lockRequest) (*Lock, error) {
	waiting, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	stop := context.AfterFunc(j.lease.ctx, func() { cancel(context.Cause(j.lease.ctx)) })
	defer stop()
	if q.wait > 0 {
		deadline, _ := ctx.Deadline()
		j.waitEndsAt.Store(&deadline)
		defer j.waitEndsAt.Store(nil)
	}
	lock, err := j.lease.client.lock(waiting, q)
	if ctx.Err() == nil && isCancellation(waiting, err) {
		return nil, fmt.Errorf("%w: %w", errLockAfterEnd, err)
	}
	return lock, err
}

// waitsUntil reports whether a call waits for a lock, and would not give up before this time.
func (j *jobLocks) waitsUntil(at time.Time) bool {
	endsAt := j.waitEndsAt.Load()
	return endsAt != nil && (endsAt.IsZero() || !endsAt.Before(at))
}

func (j *jobLocks) checkShard(ctx context.Context, name string) error {
	topic := wire.TopicName(j.lease.topic)
	if wire.Tag(name) == wire.Tag(topic) {
		return nil
	}
	shards, err := j.lease.client.shardCount(ctx)
	if err == nil && wire.Shard(name, shards) != wire.Shard(topic, shards) {
		return invalid("the lock %q is in another shard than its job; put {%s} into its name", name, wire.Tag(topic))
	}
	return err
}

func (j *jobLocks) held() []*Lock {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.locks
}

func (j *jobLocks) release() {
	j.mu.Lock()
	locks := j.locks
	j.locks = nil
	j.mu.Unlock()
	for _, lock := range locks {
		lock.release(context.Background())
	}
}

// explains reports whether an error comes from a deadlock or a lost lock. Neither is the job's fault.
func (j *jobLocks) explains(err error) bool {
	if errors.Is(err, ErrDeadlock) {
		return !errors.Is(err, errOwnLock) && (j.hasDeadlock.Load() || len(j.held()) > 0)
	}
	if errors.Is(err, ErrFenced) || errors.Is(err, ErrLockLost) {
		for _, lock := range j.held() {
			// The refusal can arrive before the news of the loss.
			if isHeld, _ := asBool(j.lease.client.send(context.Background(), cleanup(lock.fence()...))); !isHeld {
				return true
			}
		}
	}
	return false
}
