package quorate

import (
	"context"
	"iter"
	"time"
)

const stallCheckEvery = time.Second

// awaitUnlessStalled returns when the jobs are answered, the grace has ended, or all jobs only wait for locks.
// That needs two checks in a row, because the lock of a job that has just ended may be on its way to the next.
func awaitUnlessStalled(grace context.Context, answered <-chan struct{}, jobs iter.Seq[*Delivery]) {
	graceEndsAt, _ := grace.Deadline()
	for earlier := 0; ; {
		waiters := 0
		for d := range jobs {
			if !d.locks.waitsUntil(graceEndsAt) {
				waiters = 0
				break
			}
			waiters++
		}
		if waiters > 0 && waiters == earlier {
			return
		}
		earlier = waiters
		select {
		case <-answered:
			return
		case <-grace.Done():
			return
		case <-time.After(stallCheckEvery):
		}
	}
}
