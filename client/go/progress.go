package quorate

// The progress of a job is a key. From feature level 6 on, a write binds it to its job, and the cluster
// does the rest.
//
// Below that level, a write gives it the lifetime of the result. So that it lasts as long as the job, a
// delivery that has written it gives it the longest lifetime before it could expire, and before the job
// waits or returns. The job's commit, or Handle.Cancel, ends that.
//
// A job without a result is acknowledged in a batch, so nothing would end the long lifetime. Its key
// is only renewed while it runs.

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/quorate/quorate/client/go/internal/wire"
)

const progressWithin = 5 * time.Second

// progressState is what one delivery has done with the key.
type progressState struct {
	isWritten atomic.Bool
	// It calls keepProgress. It is nil unless the key has the short lifetime of a write.
	timer atomic.Pointer[time.Timer]
}

// SetProgress stores a value as JSON, for [Handle.Progress]. It returns [ErrJobLost] if the job was
// removed. An outage or a full cluster is only logged, so that it does not fail the job.
//
// The value lasts as long as the job, and then for its [PublishOptions.ResultTTL]. Below feature
// level 6, that of a job without a result lasts only up to 1 hour beyond this delivery.
func (d *Delivery) SetProgress(ctx context.Context, value any) error {
	if d.worker == nil {
		return errNoWorker
	}
	text, err := d.worker.client.encodeJSON(subject{use: asProgress}, value)
	if err != nil {
		return err
	}
	err = d.writeProgress(ctx, "json:"+text)
	switch {
	case hasCause(err, CauseDeliveryEnded):
		d.lease.lose("it was removed, or its lease has ended")
		return fmt.Errorf("%w: it was removed, or its lease has ended", ErrJobLost)
	case ctx.Err() == nil && mayPassForProgress(err):
		d.log().WarnContext(ctx, "quorate: the progress of a job is not stored", "error", err)
		return nil
	}
	return err
}

func (d *Delivery) writeProgress(ctx context.Context, stored string) error {
	c := d.worker.client
	ctx, cancel := context.WithTimeout(ctx, progressWithin)
	defer cancel()
	if c.level6.mayBeReached() {
		d.progress.isWritten.Store(true)
		err := c.execOwn(ctx, d.whileLeased(d.boundToJob("SET", d.progressKey(), stored, "PX", lifetimeIn(d.Headers))...))
		if err == nil {
			d.progress.stopTimer()
		}
		lacksLevel := c.level6.isRefused(err) || hasCause(err, CauseBadSyntax)
		if !lacksLevel && codeOf(err) != "NOPERM" {
			return err
		}
	}
	r := d.whileLeased("SET", d.progressKey(), stored, "PX", millis(d.shortProgressLifetime()))
	err := c.execOwn(ctx, r)
	if err == nil || r.mayHaveRun || r.abandoned != nil {
		d.noteShortProgress()
	}
	return err
}

// boundToJob returns a SET that also binds its key to the job. It needs feature level 6.
func (d *Delivery) boundToJob(set ...string) []string {
	return append(set, "JOB", d.Topic, decimal(d.presentID()))
}

func mayPassForProgress(err error) bool {
	return isTransient(err) || hasCause(err, CauseDiskFull) || errors.Is(err, context.DeadlineExceeded)
}

func (d *Delivery) progressKey() string { return beside(d.Topic, "progress", decimal(d.ID)) }

// whileLeased returns a request that does nothing after the end of the delivery.
func (d *Delivery) whileLeased(words ...string) *request {
	r, _ := new(Tx).request(d.worker.client, words, d.renewal())
	r.reportsFullDisk = true
	return r
}

func (d *Delivery) resultLifetime() time.Duration {
	ms, _ := strconv.ParseInt(lifetimeIn(d.Headers), 10, 64)
	return fromMillis(ms)
}

// shortProgressLifetime outlasts the lease of a worker that dies.
func (d *Delivery) shortProgressLifetime() time.Duration {
	return max(d.resultLifetime(), 2*d.lease.ttl)
}

// noteShortProgress plans keepProgress.
func (d *Delivery) noteShortProgress() {
	d.progress.isWritten.Store(true)
	timer := time.AfterFunc(max(d.resultLifetime()/3, time.Second), func() {
		if c := d.worker.client; d.lease.ctx.Err() == nil && c.work.enter() {
			defer c.work.leave()
			d.keepProgress(d.lease.ctx)
		}
	})
	if earlier := d.progress.timer.Swap(timer); earlier != nil {
		earlier.Stop()
	}
}

// stopTimer reports whether the key has its short lifetime.
func (p *progressState) stopTimer() bool {
	timer := p.timer.Swap(nil)
	if timer != nil {
		timer.Stop()
	}
	return timer != nil
}

// keepProgress renews a key that this delivery has left with its short lifetime.
func (d *Delivery) keepProgress(ctx context.Context) {
	if !d.progress.stopTimer() {
		return
	}
	lifetime := d.shortProgressLifetime()
	if d.storesResult() {
		lifetime = max(lifetime, delayMax)
	}
	r := d.whileLeased("PEXPIRE", d.progressKey(), millis(lifetime))
	r.isCleanup = true
	ctx, cancel := context.WithTimeout(ctx, progressWithin)
	defer cancel()
	err := d.worker.client.execOwn(ctx, r)
	if err == nil && !d.storesResult() || mayPassForProgress(err) || isCancellation(ctx, err) {
		d.noteShortProgress()
	}
}

// mayHaveProgress reports whether this delivery or an earlier one may have written the key.
func (d *Delivery) mayHaveProgress() bool {
	// A dead letter returns with a new id, and begins at attempt 1 again.
	return d.progress.isWritten.Load() || d.Attempt > 1 || wire.As[wire.Map](d.row).Int("id") != d.ID
}
