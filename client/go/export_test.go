package quorate

import "time"

// Suspend has the effect of a suspension of the machine: only the wall clock moves.
func (l *Lock) Suspend(duration time.Duration) {
	l.lease.mu.Lock()
	defer l.lease.mu.Unlock()
	l.lease.validUntilWall = l.lease.validUntilWall.Add(-duration)
}

// IdempotencyKeyOf takes the salt, the topic, the group, the first id and the label.
var IdempotencyKeyOf = idempotencyKey
