package rules

import "time"

// RoomWait decides how long a worker repeats a commit that finds no room, instead of running the
// job again.
//
// The jobs that would drain a full topic may need the slots or locks of those that wait. So all
// jobs of a worker share one lease of waiting for full topics, and none waits during the next.
// None waits for a full tenant, because the other tenants need its slot.
type RoomWait struct {
	Lease          time.Duration // With 0, no commit waits.
	topicFullSince time.Time
}

// MayWait takes the cause of a refusal, and the time at which this commit was first refused.
func (r *RoomWait) MayWait(cause string, since, now time.Time) bool {
	waited := now.Sub(since)
	if cause == "topic_full" {
		if now.Sub(r.topicFullSince)/2 > r.Lease {
			r.topicFullSince = now
		}
		waited = max(waited, now.Sub(r.topicFullSince))
	}
	return waited < r.Lease && cause != "tenant_full"
}

// NoteSuccess records that a commit has found room after a wait.
func (r *RoomWait) NoteSuccess() { r.topicFullSince = time.Time{} }
