package quorate

import (
	"math/rand/v2"
	"sync"
	"time"
)

const (
	brakeBatchRequests = 64
	brakeInterval      = 25 * time.Millisecond
	// Without this limit, requests whose callers have left would delay the others more and more.
	brakeDelayMax = 3 * time.Second
)

// A brake spreads the repetitions of many requests over time, so that they do not delay a recovery.
// It assigns them to batches, of which the first has no delay.
type brake struct {
	mu       sync.Mutex
	dueAt    time.Time
	requests int
}

// nextDelay returns how long one more request must wait before it is sent again.
func (b *brake) nextDelay(now time.Time) time.Duration {
	b.mu.Lock()
	defer b.mu.Unlock()
	switch {
	case now.Sub(b.dueAt) > brakeInterval:
		b.dueAt, b.requests = now, 0
	case b.dueAt.Sub(now) > brakeDelayMax:
		return brakeDelayMax - rand.N(brakeDelayMax/2)
	case b.requests == brakeBatchRequests:
		b.dueAt, b.requests = b.dueAt.Add(brakeInterval-rand.N(brakeInterval/2)), 0
	}
	b.requests++
	return b.dueAt.Sub(now)
}
