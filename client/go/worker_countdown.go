package quorate

import (
	"sync"
	"time"
)

// countdown is a timer that can pause. The zero value never ends.
type countdown struct {
	mu        sync.Mutex
	timer     *time.Timer
	rest      time.Duration
	resumedAt time.Time
	pauses    int
}

func (c *countdown) start(limit time.Duration, atEnd func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.timer, c.rest, c.resumedAt = time.AfterFunc(limit, atEnd), limit, time.Now()
}

func (c *countdown) pause() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.pauses++; c.pauses == 1 && c.timer != nil {
		c.timer.Stop()
		c.rest -= time.Since(c.resumedAt)
	}
}

func (c *countdown) resume() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.pauses--; c.pauses == 0 && c.timer != nil {
		c.timer.Reset(c.rest)
		c.resumedAt = time.Now()
	}
}
