package quorate

import (
	"runtime"
	"time"

	"github.com/quorate/quorate/client/go/internal/wire"
)

// Suspend has the effect of a suspension of the machine: only the wall clock moves.
func (l *Lock) Suspend(duration time.Duration) {
	l.lease.mu.Lock()
	defer l.lease.mu.Unlock()
	l.lease.validUntilWall = l.lease.validUntilWall.Add(-duration)
}

// LimitCache sets the size of the cache of the job's worker.
func (d *Delivery) LimitCache(bytes int) {
	d.worker.entryCache.mu.Lock()
	defer d.worker.entryCache.mu.Unlock()
	d.worker.entryCache.bytesMax = bytes
}

// GatherCommits makes each batch of the job's worker wait for so many jobs, and then call beforeSending.
func (d *Delivery) GatherCommits(jobs int, beforeSending func()) {
	batches := &d.worker.committer.batches
	isComplete := func() bool {
		batches.mu.Lock()
		defer batches.mu.Unlock()
		return batches.open.jobs == jobs
	}
	batches.mu.Lock()
	defer batches.mu.Unlock()
	batches.yield = func() {
		for !isComplete() {
			runtime.Gosched()
		}
		beforeSending()
	}
}

// IdempotencyKeyOf takes the salt, the topic, the group, the first id and the label.
var IdempotencyKeyOf = idempotencyKey

// JobWith returns a job that has only what its idempotency keys need.
func JobWith(salt int64, topic, group string, firstID int64) *Delivery {
	row := wire.Map{{Name: []byte("salt"), Value: salt}, {Name: []byte("first_id"), Value: firstID}}
	return &Delivery{worker: new(workerContext), lease: jobLease{source: source{topic, group}, row: row}}
}

// FollowUpIdentity is the header of a job that the transaction of this one publishes.
func (d *Delivery) FollowUpIdentity(step, topic, name string, number int, body ...string) string {
	return d.lease.followUpIdentity(step, topic, name, number, body...)
}

// ChildWith is like JobWith, for a child of a task.
func (d *Delivery) ChildWith(topic, name string) *Delivery {
	child := JobWith(0, topic, "", 0)
	child.lease.identity = d.lease.childIdentity(name)
	return child
}

// HasSuspect reports whether a suspect holds up the jobs of this process.
func HasSuspect() bool { return process.isolation.Load() != nil }
