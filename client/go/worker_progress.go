package quorate

// The progress of a job is a key. From feature level 6 on, a write binds it to its job, and the cluster
// does the rest.
//
// Below that level, a write gives the key the lifetime of the result. So that it lasts as long as the job,
// keep gives it the longest lifetime before it could expire, and before the job waits or returns. The
// job's commit, or Handle.Cancel, ends that. A job without a result has no such commit, so its key is
// only renewed while it runs.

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
	timer     atomic.Pointer[time.Timer] // It calls keep, and is nil unless the key has its short lifetime.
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
	if c.level6.mayBeReached() {
		p.isWritten.Store(true)
		set := p.lease.boundToJob("SET", p.lease.key("progress"), stored, "PX", decimal(p.lease.keyLifetimeMs(0)))
		err := c.execOwn(ctx, p.whileLeased(set...))
		if err == nil {
			p.stopTimer()
		}
		lacksLevel := c.level6.isRefused(err) || hasCause(err, CauseBadSyntax)
		if !lacksLevel && codeOf(err) != "NOPERM" {
			return err
		}
	}
	r := p.whileLeased("SET", p.lease.key("progress"), stored, "PX", millis(p.shortLifetime()))
	err := c.execOwn(ctx, r)
	if err == nil || r.mayHaveRun || r.abandoned != nil {
		p.planKeep()
	}
	return err
}

func mayPassForProgress(err error) bool {
	return isTransient(err) || hasCause(err, CauseDiskFull) || errors.Is(err, context.DeadlineExceeded)
}

// whileLeased returns a request that does nothing after the end of the delivery.
func (p *progress) whileLeased(words ...string) *request {
	r, _ := new(Tx).request(p.lease.client, words, p.lease.extend())
	r.reportsFullDisk = true
	return r
}

// shortLifetime outlasts the lease of a worker that dies.
func (p *progress) shortLifetime() time.Duration {
	return max(fromMillis(p.lease.keyLifetimeMs(0)), 2*p.lease.ttl)
}

func (p *progress) planKeep() {
	p.isWritten.Store(true)
	timer := time.AfterFunc(max(fromMillis(p.lease.keyLifetimeMs(0))/3, time.Second), func() {
		if p.lease.ctx.Err() == nil {
			p.lease.client.work.start(func() { p.keep(p.lease.ctx) })
		}
	})
	if earlier := p.timer.Swap(timer); earlier != nil {
		earlier.Stop()
	}
}

// stopTimer reports whether the key has its short lifetime.
func (p *progress) stopTimer() bool {
	timer := p.timer.Swap(nil)
	if timer != nil {
		timer.Stop()
	}
	return timer != nil
}

// keep renews a key that this delivery has left with its short lifetime.
func (p *progress) keep(ctx context.Context) {
	if !p.stopTimer() {
		return
	}
	lifetime := p.shortLifetime()
	if p.lease.hasResult() {
		lifetime = max(lifetime, delayMax)
	}
	r := p.whileLeased("PEXPIRE", p.lease.key("progress"), millis(lifetime))
	r.isCleanup = true
	ctx, cancel := context.WithTimeout(ctx, progressWithin)
	defer cancel()
	err := p.lease.client.execOwn(ctx, r)
	if err == nil && !p.lease.hasResult() || mayPassForProgress(err) || isCancellation(ctx, err) {
		p.planKeep()
	}
}

// mayExist reports whether this delivery or an earlier one may have written the key.
func (p *progress) mayExist() bool {
	// A dead letter returns with a new id, and begins at attempt 1 again.
	return p.isWritten.Load() || p.lease.row.Int("attempt") > 1 || p.lease.presentID() != p.lease.row.Int("first_id")
}
