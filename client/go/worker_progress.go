package quorate

// The progress of a job is a key. A write binds it to its job, and the cluster does the rest.

import (
	"context"
	"errors"
	"sync/atomic"
	"time"
)

const progressWithin = 5 * time.Second

// progress is what one delivery has done with the key.
type progress struct {
	lease     *jobLease
	isWritten atomic.Bool
}

func (p *progress) store(ctx context.Context, text string) error {
	err := p.write(ctx, "json:"+text)
	switch {
	case hasCause(err, CauseDeliveryEnded):
		p.lease.end(errDeliveryEnded)
		return errDeliveryEnded
	case ctx.Err() == nil && mayPassForProgress(err):
		p.warnNotStored(ctx, err)
		return nil
	}
	return err
}

// warnNotStored logs at most once a minute, because a full node refuses every report of every job.
func (p *progress) warnNotStored(ctx context.Context, err error) {
	warnedAt := &p.lease.client.progressWarnedAt
	last := warnedAt.Load()
	if last != nil && time.Since(*last) < time.Minute {
		return
	}
	if now := time.Now(); warnedAt.CompareAndSwap(last, &now) {
		p.lease.log().WarnContext(ctx, "quorate: the progress of a job is not stored", "error", err)
	}
}

func (p *progress) write(ctx context.Context, stored string) error {
	c := p.lease.client
	ctx, cancel := context.WithTimeout(ctx, progressWithin)
	defer cancel()
	p.isWritten.Store(true)
	set := p.lease.boundToJob("SET", p.lease.key("progress"), stored, "PX", decimal(p.lease.keyLifetimeMs(0)))
	// With EXTEND, the request does nothing after the end of the delivery.
	r, _ := new(Tx).request(set, p.lease.extend())
	r.reportsFullDisk = true
	return c.execOwn(ctx, r)
}

func mayPassForProgress(err error) bool {
	return isTransient(err) || hasCause(err, CauseDiskFull) || errors.Is(err, context.DeadlineExceeded)
}

// mayExist reports whether this delivery or an earlier one may have written the key.
func (p *progress) mayExist() bool {
	// A dead letter returns with a new id, and begins at attempt 1 again.
	return p.isWritten.Load() || p.lease.row.Int("attempt") > 1 || p.lease.presentID() != p.lease.row.Int("first_id")
}
