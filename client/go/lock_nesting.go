package quorate

// A request names the locks that its caller holds, so that the cluster finds deadlocks between owners.

import (
	"context"
	"fmt"
	"slices"

	"github.com/quorate/quorate/client/go/internal/wire"
)

const outerLocksMax = 16 // Of one LOCK.

// errOwnLock is a deadlock that each further attempt would repeat.
var errOwnLock = fmt.Errorf("%w: locks are not reentrant", ErrDeadlock)

type (
	outerLocksKey struct{}
	inStepKey     struct{}
)

// withOuterLocks replaces the locks that a context stands for. The innermost one comes last.
func withOuterLocks(ctx context.Context, locks []*Lock) context.Context {
	return context.WithValue(ctx, outerLocksKey{}, locks)
}

// outerLocks returns the held locks whose holder waits for a call with this context.
func (c *Client) outerLocks(ctx context.Context) (locks []*Lock) {
	if ctx.Done() == nil {
		return nil // context.WithoutCancel keeps the values for work that outlives the lock.
	}
	var ofJob []*Lock
	// The end of a step releases its locks, whatever the handler's other goroutines do.
	if job := c.jobIn(ctx); job != nil && (job.locks.isOutsideSteps.Load() || ctx.Value(inStepKey{}) == job) {
		ofJob = job.locks.held()
	}
	for _, lock := range slices.Concat(ofJob, wire.As[[]*Lock](ctx.Value(outerLocksKey{}))) {
		// Another client may have another cluster, with equal names and tokens.
		if lock.lease.client == c && lock.lease.ctx.Err() == nil && !slices.Contains(locks, lock) {
			locks = append(locks, lock)
		}
	}
	return locks
}

// checkOuterLocks refuses a wait for a lock that only its own caller can free.
func (q *lockRequest) checkOuterLocks() error {
	for _, lock := range q.outer {
		isExclusive := lock.mode == lockMode{} || q.mode() == lockMode{}
		if q.wait > 0 && lock.name == q.name && (isExclusive || lock.owner == q.Owner) {
			return fmt.Errorf("%w, and the context of this call says that its caller holds %q; "+
				"use that lock, or pass another context if its holder does not wait for this call", errOwnLock, q.name)
		}
	}
	return nil
}

// within returns the options of LOCK for the innermost outer locks.
func (q *lockRequest) within() (words []string) {
	for _, lock := range q.outer[max(len(q.outer)-outerLocksMax, 0):] {
		words = with(words, lock.owner != q.Owner, "WITHIN", lock.name, decimal(lock.token))
	}
	return words
}
