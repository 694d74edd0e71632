package quorate

import (
	"context"
	"iter"
	"time"
)

const stallCheckEvery = time.Second

// A stallWatch ends the grace early if all remaining jobs only wait for locks. It needs two checks in
// a row, because the lock of a job that has just ended may be on its way to the next.
type stallWatch struct {
	graceEndsAt time.Time
	waiters     int // At the last check; 0 if any job did not wait.
}

func (s *stallWatch) isStalled(jobs iter.Seq[*Delivery]) bool {
	earlier := s.waiters
	s.waiters = 0
	for d := range jobs {
		if !d.locks.waitsUntil(s.graceEndsAt) {
			s.waiters = 0
			return false
		}
		s.waiters++
	}
	return s.waiters > 0 && s.waiters == earlier
}

// awaitUnlessStalled returns when the jobs are answered or stalled, or the grace has ended.
func awaitUnlessStalled(grace context.Context, answered <-chan struct{}, jobs iter.Seq[*Delivery]) {
	var stall stallWatch
	stall.graceEndsAt, _ = grace.Deadline()
	for !stall.isStalled(jobs) {
		select {
		case <-answered:
			return
		case <-grace.Done():
			return
		case <-time.After(stallCheckEvery):
		}
	}
}
