package quorate

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"sync/atomic"
	"time"
)

const lockWait = 10 * time.Minute

// LockOptions are the options of a lock.
type LockOptions struct {
	// TTL is how long the lock outlives its process. The default is 30 s.
	TTL time.Duration
	// Shared admits other shared holders.
	Shared bool
	// Slots makes the lock a semaphore with this number of holders.
	Slots int
	// Owner is random by default. Clients with equal owners share a lock.
	Owner string
}

type lockMode struct {
	isShared bool
	slots    int
}

func (o LockOptions) mode() lockMode { return lockMode{o.Shared, o.Slots} }

// Lock is a lock that is held, and renews itself. Always call [Lock.Unlock], also after its loss.
type Lock struct {
	claim
	token       int64
	lease       lease
	isReleased  atomic.Bool
	endsWithJob bool
	mode        lockMode
}

// Lock waits for a lock, in the order of arrival. The context limits only the wait. If the call
// fails, the client withdraws the request in the background. Locks are not reentrant.
//
// To take a lock inside another one, pass the outer [Lock.Context], or a context that is derived from it.
// If holders then would wait for each other, one gets [ErrDeadlock] at once. A handler's context does the
// same for the locks of its job. Work that the holder does not wait for needs another context.
//
// In a handler, use [Delivery.Lock] to guard [Delivery.Tx]. If that is written under this lock, or writes a key
// that was last read under it, a release before the commit makes the job a dead letter.
func (c *Client) Lock(ctx context.Context, name string, options *LockOptions) (*Lock, error) {
	return c.lockOfCaller(ctx, name, options, lockWait)
}

// TryLock is like [Client.Lock], but returns [ErrLocked] instead of waiting.
func (c *Client) TryLock(ctx context.Context, name string, options *LockOptions) (*Lock, error) {
	return c.lockOfCaller(ctx, name, options, 0)
}

func (c *Client) lockOfCaller(ctx context.Context, name string, options *LockOptions, wait time.Duration) (*Lock, error) {
	q := lockRequest{name: name, LockOptions: orZero(options), wait: wait, taker: handlerOf(ctx), outer: c.outerLocks(ctx)}
	return c.lock(ctx, q)
}

// Context returns a context that ends when the lock is released or lost. After a loss, its cause is
// [ErrLockLost]. It has the values of the context that took the lock, but does not end with that.
//
// It ends before the lease does in the cluster, also if no node can be reached. A paused process
// cannot look, so fence its writes.
func (l *Lock) Context() context.Context {
	l.lease.checkClocks()
	return l.lease.ctx
}

// Token returns the fencing token, for other systems. Each later grant has a higher one.
func (l *Lock) Token() int64 { return l.token }

// Owner returns the name of the owner.
func (l *Lock) Owner() string { return l.owner }

// Unlock releases the lock. Its only error is [ErrLockLost]: another owner may have had the lock
// meanwhile. A further call does nothing.
//
// Unlock also works with a context that has ended, and then waits for at most 1 s. If the cluster
// has not answered, the client goes on in the background.
//
// A lock of [Delivery.Lock] stays until its job is over, so Unlock only reports a loss.
func (l *Lock) Unlock(ctx context.Context) error {
	if l.endsWithJob {
		return l.loss()
	}
	return l.release(ctx)
}

func (l *Lock) release(ctx context.Context) error {
	c := l.lease.client
	if c.work.enter() {
		defer c.work.leave()
	}
	validUntil := l.lease.deadline()
	l.lease.checkClocks()
	l.lease.end(nil)
	loss := l.loss()
	if l.isReleased.Swap(true) {
		return loss
	}
	c.locks.remove(l)
	locksOfHandlers.Delete(l)
	words := []string{"UNLOCK", l.name, "OWNER", l.owner, "TOKEN", decimal(l.token)}
	if loss == nil {
		r := cleanup(words...)
		ctx, cancel := releaseContext(ctx, min(time.Until(validUntil), c.options.RetryFor))
		defer cancel()
		if wasHeld, err := asBool(c.send(ctx, r)); err == nil || codeOf(err) == "NOTOWNER" {
			c.locks.unclaim(l.claim)
			if wasHeld || r.mayHaveRun {
				return nil
			}
			return fmt.Errorf("%w: its lease expired, or another client released it", ErrLockLost)
		}
	}
	// Leases stand still in an outage, so the cluster may also still have a lost lock.
	c.work.start(func() {
		c.send(context.Background(), cleanup(words...))
		c.locks.unclaim(l.claim)
	})
	return loss
}

// releaseContext allows for a deferred release, whose context has often ended.
func releaseContext(ctx context.Context, limit time.Duration) (context.Context, context.CancelFunc) {
	if ctx.Err() != nil {
		return context.WithTimeout(context.Background(), min(limit, time.Second))
	}
	return context.WithTimeout(ctx, limit)
}

func (l *Lock) loss() error {
	if cause := context.Cause(l.Context()); errors.Is(cause, ErrLockLost) {
		return cause
	}
	return nil
}

func (l *Lock) fence() []string {
	if l == nil {
		return nil
	}
	return []string{"FENCE", l.name, decimal(l.token)}
}

type lockRequest struct {
	LockOptions
	name        string
	wait        time.Duration // Of one attempt. With 0, there is only one.
	isStandby   bool
	endsWithJob bool
	taker       any     // See handlerOf.
	outer       []*Lock // See outerLocks.
}

func (q *lockRequest) words() []string {
	words := append(make([]string, 0, 12), "LOCK", q.name, "OWNER", q.Owner, "TTL", millis(q.TTL), "NOTIFY")
	words = with(words, q.Shared, "SHARED")
	words = with(words, q.Slots != 0, "SLOTS", decimal(q.Slots))
	return with(words, q.isStandby, "STANDBY")
}

func newOwner() string {
	var id [16]byte
	if _, err := rand.Read(id[:]); err != nil {
		panic(err) // As rand.Read itself does from Go 1.24 on.
	}
	return hex.EncodeToString(id[:])
}

func (c *Client) lock(ctx context.Context, q lockRequest) (*Lock, error) {
	if err := cmp.Or(checkSetting("TTL", q.TTL), q.checkOuterLocks()); err != nil {
		return nil, err
	}
	q.TTL = cmp.Or(q.TTL, 30*time.Second)
	if !c.work.enter() {
		return nil, ErrClosed
	}
	defer c.work.leave()
	if q.Owner == "" {
		q.Owner = newOwner()
	}
	if err := c.claim(ctx, claim{q.name, q.Owner}, q.wait > 0); err != nil {
		return nil, err
	}
	token, begunAt, err := c.acquire(ctx, &q)
	if err != nil {
		return nil, err
	}
	l := &Lock{claim: claim{q.name, q.Owner}, token: token, endsWithJob: q.endsWithJob, mode: q.mode()}
	// A semaphore admits several writers, so no update relies on it.
	if q.taker != nil && q.Slots <= 1 {
		locksOfHandlers.Store(l, q.taker)
	}
	l.lease = lease{client: c, ttl: q.TTL, trusted: q.TTL / 10 * 9, lost: ErrLockLost}
	l.lease.renewal = func() []string { return q.renewal(token) }
	l.lease.ctx, l.lease.cancel = context.WithCancelCause(withOuterLocks(context.WithoutCancel(ctx), append(q.outer, l)))
	l.lease.keep(begunAt, begunAt.Add(l.lease.trusted))
	if c.locks.add(l); c.open.Err() != nil {
		l.release(ctx)
		return nil, ErrClosed
	}
	return l, nil
}

func (q *lockRequest) renewal(token int64) []string {
	return []string{"RENEW", q.name, "OWNER", q.Owner, "TOKEN", decimal(token), "TTL", millis(q.TTL)}
}

// acquire returns a token, and the earliest time at which its lease may have begun. After an error,
// it withdraws the request and ends the claim. The caller must have entered c.work.
func (c *Client) acquire(ctx context.Context, q *lockRequest) (int64, time.Time, error) {
	for mayHold := false; ; {
		// A repetition keeps the place in the line. If this process freezes, the place ends.
		r := &request{lane: leaseLane, waits: q.wait > 0, repeatAfter: q.wait / 2}
		if r.words = q.words(); r.waits {
			r.words = append(append(r.words, "WAIT", millis(q.wait)), q.within()...)
		}
		token, err := call[int64](ctx, c, r)
		isHeld, begunAt := token != 0, r.sentAt
		mayHold = mayHold || isHeld || r.mayHaveRun
		if isHeld && max(time.Since(begunAt), time.Since(begunAt.Round(0))) > q.TTL/3 {
			// The grant came at some time during the wait, so the end of its lease is unknown.
			renewal := &request{words: q.renewal(token), lane: leaseLane, isRenewal: true}
			isHeld, err = asBool(c.send(ctx, renewal))
			begunAt = renewal.sentAt
		}
		if isHeld {
			return token, begunAt, nil
		}
		if err == nil && r.waits || q.isStandby && c.outlast(ctx, err, "campaign", q.name) {
			continue
		}
		if mayHold || r.abandoned != nil {
			c.work.start(func() { c.withdraw(q, r, mayHold) })
		} else {
			c.locks.unclaim(claim{q.name, q.Owner})
		}
		return 0, begunAt, cmp.Or(err, ErrLocked)
	}
}

// withdraw leaves the owner neither the lock nor a place in its line.
func (c *Client) withdraw(q *lockRequest, last *request, mayHold bool) {
	defer c.locks.unclaim(claim{q.name, q.Owner})
	token, isKnown := last.lateReply()
	if mayHold = mayHold || !isKnown; mayHold && last.waits {
		// This replaces a request that still waits through a lost connection.
		c.send(context.Background(), cleanup(append(q.words(), "WAIT", "1")...).waiting())
	}
	if mayHold || token != nil {
		c.send(context.Background(), cleanup("UNLOCK", q.name, "OWNER", q.Owner))
	}
}
