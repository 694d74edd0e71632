package quorate

// The option LockWait: a job runs again later if one holder has kept the lock for that long.

import (
	"context"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/quorate/quorate/client/go/internal/rules"
	"github.com/quorate/quorate/client/go/internal/wire"
)

const lookAtLockEvery = 50 * time.Millisecond

// waitWithinLockWait ends the delivery if the lock is busy, or if the app stops.
func (d *Delivery) waitWithinLockWait(ctx context.Context, q lockRequest) (*Lock, error) {
	run := d.worker.supply.slots.ctx
	stopped := suspension(rules.Returned, "the worker stops")
	waiting, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	if run.Err() != nil {
		q.wait = 0
	} else {
		defer context.AfterFunc(run, func() { cancel(stopped) })()
		defer time.AfterFunc(d.worker.LockWait, func() { cancel(d.untilLockIsBusy(waiting, q.name)) }).Stop()
	}
	lock, err := d.locks.waitInLine(waiting, q)
	if err == ErrLocked {
		return nil, d.guard.decide(stopped)
	}
	if isCancellation(waiting, err) && ctx.Err() == nil {
		return nil, d.guard.decide(context.Cause(waiting))
	}
	return lock, err
}

// untilLockIsBusy returns the outcome for the job.
func (d *Delivery) untilLockIsBusy(ctx context.Context, name string) error {
	held, err := shortestHold(ctx, d.worker.client, name)
	for err == nil && held < d.worker.LockWait && sleep(ctx, max(d.worker.LockWait-held, lookAtLockEvery)) {
		held, err = shortestHold(ctx, d.worker.client, name)
	}
	reason := fmt.Sprintf("the lock %q is busy", name)
	o := suspension(rules.LockBusy, reason)
	o.Reason, o.Warning = reason, "a job will run again"
	o.Delay = time.Duration(float64(min(max(held, time.Second), time.Minute)) * (1 + rand.Float64()/4))
	return o
}

// shortestHold returns the time since the last grant, or 0 without a holder.
func shortestHold(ctx context.Context, client *Client, name string) (shortest time.Duration, _ error) {
	info, err := call[wire.Map](ctx, client, read("LOCKINFO", name))
	for at, holder := range wire.As[[]any](info.Get("holders")) {
		held := fromMillis(wire.As[wire.Map](holder).Int("held"))
		if at == 0 || held < shortest {
			shortest = held
		}
	}
	return shortest, err
}
