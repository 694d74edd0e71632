package quorate

import (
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
