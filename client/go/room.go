package quorate

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"
)

// A roomWait decides how long a worker repeats a commit that finds no room, instead of running the
// job again.
//
// The jobs that would drain a full topic may need the places or locks of those that wait. So all
// jobs of a worker share one lease of waiting for full topics, and none waits during the next.
// None waits for a full tenant, because the other tenants need its place.
type roomWait struct {
	lease          time.Duration // With 0, no commit waits.
	mu             sync.Mutex
	topicFullSince time.Time
}

// mayWait takes the time of the first refusal of this commit.
func (r *roomWait) mayWait(refusal error, since time.Time) bool {
	waited := time.Since(since)
	if hasCause(refusal, CauseTopicFull) {
		r.mu.Lock()
		defer r.mu.Unlock()
		if time.Since(r.topicFullSince)/2 > r.lease {
			r.topicFullSince = time.Now()
		}
		waited = max(waited, time.Since(r.topicFullSince))
	}
	return waited < r.lease && !hasCause(refusal, CauseTenantFull)
}

// noteSuccess records that a commit has found room after a wait.
func (r *roomWait) noteSuccess() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.topicFullSince = time.Time{}
}

// untilRoom repeats a request of a job while it finds no room, and while ended returns nil.
func untilRoom[T any](
	ctx context.Context, d *Delivery, r *request, needsLevel4 bool, ended func() error,
	send func(context.Context, *request) (T, error),
) (T, error) {
	w := d.worker
	var refusedSince time.Time
	for refusals := 0; ; refusals++ {
		attempt := *r
		replies, err := send(ctx, &attempt)
		r.mayHaveRun, r.abandoned = attempt.mayHaveRun, attempt.abandoned
		if refusals == 0 {
			// Later attempts must not append to words that an old connection may still read.
			refusedSince, r.words = time.Now(), slices.Clip(r.words)
		} else if err == nil {
			w.room.noteSuccess()
		}
		if err == nil || !mayCommitLater(err, needsLevel4) || isClosed(w.stopping) || !w.room.mayWait(err, refusedSince) {
			return replies, err
		}
		select {
		case <-time.After(backoff(refusals)):
		case <-d.lease.ctx.Done():
		case <-ctx.Done():
			return replies, fmt.Errorf("%w: %s", contextError(ctx), detail(err))
		}
		if ended() != nil {
			return replies, err
		}
	}
}

func mayCommitLater(err error, needsLevel4 bool) bool {
	// After a failover, the next node may not know the new level yet.
	return errors.Is(err, ErrFull) || hasCause(err, CauseDiskFull) || needsLevel4 && hasCause(err, CauseNeedsLevel)
}
