package quorate

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/quorate/quorate/client/go/internal/rules"
	"github.com/quorate/quorate/client/go/internal/wire"
)

// The cluster accepts no longer wait.
const lockWaitMax = 30 * 24 * time.Hour

// appLocks applies the rule LockWaits to the locks of jobs that have no wait of their own. The tasks of an
// app share it.
type appLocks struct {
	slots *sharedSlots
	mu    sync.Mutex
	rule  rules.LockWaits
}

// take ends the delivery if the lock is busy.
func (a *appLocks) take(ctx context.Context, d *Delivery, q lockRequest) (*Lock, error) {
	if d.worker.lockWait == 0 {
		defer a.warnOfLongWait(d, q.name)()
		return d.locks.waitForLock(ctx, q)
	}
	// The grant of a shared lock says nothing about the wait for an exclusive one.
	key := fmt.Sprintf("%t %s", q.Shared, q.name)
	a.mu.Lock()
	q.wait = min(a.rule.BeginWait(key, d.worker.lockWait, time.Now()), lockWaitMax)
	a.mu.Unlock()
	q.waitsOnce = true
	if a.slots.ctx.Err() != nil {
		q.wait = 0
	}
	lock, err := a.waitUntilStop(ctx, d, q)
	if errors.Is(err, ErrLocked) {
		return nil, d.guard.decide(a.busyOutcome(d, key, q))
	}
	if err == nil {
		a.mu.Lock()
		a.rule.NoteGrant(key)
		a.mu.Unlock()
	}
	return lock, err
}

// waitUntilStop keeps a wait from using up the grace.
func (a *appLocks) waitUntilStop(ctx context.Context, d *Delivery, q lockRequest) (*Lock, error) {
	if q.wait == 0 {
		return d.locks.waitForLock(ctx, q)
	}
	waiting, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(a.slots.ctx, cancel)()
	lock, err := d.locks.waitForLock(waiting, q)
	if err != nil && a.slots.ctx.Err() != nil {
		return nil, d.guard.decide(suspension(rules.Returned, "the worker stops"))
	}
	return lock, err
}

func (a *appLocks) busyOutcome(d *Delivery, key string, q lockRequest) *rules.Outcome {
	reason := fmt.Sprintf("the lock %q is busy", q.name)
	o := suspension(rules.LockBusy, reason)
	o.Reason = reason
	var token int64
	if q.wait > 0 { // Only a job that has waited is logged, because thousands may follow it.
		o.Warning = "a job will run again"
		token = oldestToken(d.lease.ctx, d.worker.client, q.name)
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	o.Delay = a.rule.NoteRefusal(key, q.wait, token, time.Now(), rand.Float64())
	return o
}

// oldestToken returns 0 if no holder is known.
func oldestToken(ctx context.Context, client *Client, name string) int64 {
	info, _ := call[wire.Map](ctx, client, read("LOCKINFO", name))
	var oldest int64
	for _, holder := range wire.As[[]any](info.Get("holders")) {
		token := wire.As[wire.Map](holder).Int("token")
		if oldest == 0 || token < oldest {
			oldest = token
		}
	}
	return oldest
}

// warnOfLongWait returns the function to call at the end of the wait.
func (a *appLocks) warnOfLongWait(d *Delivery, name string) func() {
	counted := make(chan struct{})
	timer := time.AfterFunc(rules.LongWait, func() {
		isFull := a.slots.isFull()
		a.mu.Lock()
		mustWarn := a.rule.BeginLongWait(a.slots.concurrency, isFull, time.Now())
		a.mu.Unlock()
		close(counted)
		if mustWarn {
			d.lease.log().Warn("quorate: the app has no free slot, and its jobs have waited for 10 s for a lock; "+
				"set LockWait, so that such jobs give their slots to others", "lock", name)
		}
	})
	return func() {
		if timer.Stop() {
			return
		}
		<-counted
		a.mu.Lock()
		defer a.mu.Unlock()
		a.rule.EndLongWait()
	}
}
