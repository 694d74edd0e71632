package quorate

import (
	"context"
	"fmt"
	"sync"
	"time"
)

// A lease renews a lock or a delivery. It has a goroutine only during a renewal.
type lease struct {
	client  *Client
	ttl     time.Duration
	trusted time.Duration // How long the lease counts as held after a renewal was sent.
	renewal func() []string
	lost    error // ErrLockLost or ErrJobLost.
	ctx     context.Context
	cancel  context.CancelCauseFunc

	mu         sync.Mutex
	timer      *time.Timer
	validUntil time.Time
	// The same time by the wall clock, which goes on while the machine is suspended.
	validUntilWall time.Time
}

// keep plans the next renewal of a lease that has begun at this time or later.
func (l *lease) keep(begunAt, validUntil time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.ctx.Err() == nil {
		l.validUntil, l.validUntilWall = validUntil, validUntil.Round(0)
		l.timer = time.AfterFunc(time.Until(begunAt.Add(l.ttl/3)), l.renew)
	}
}

func (l *lease) deadline() time.Time {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.validUntil
}

// checkClocks ends the lease of a lock if its time is over. Timers are late after a pause of the
// process, and stand still while the machine is suspended.
func (l *lease) checkClocks() {
	l.mu.Lock()
	now := time.Now()
	isOver := now.After(l.validUntil) || now.After(l.validUntilWall)
	l.mu.Unlock()
	if isOver && l.lost == ErrLockLost {
		l.lose("it was not renewed in time")
	}
}

func (l *lease) renew() {
	if l.checkClocks(); l.ctx.Err() != nil {
		return
	}
	c := l.client
	if !c.work.enter() {
		return
	}
	defer c.work.leave()
	ctx, cancel := context.WithDeadline(l.ctx, l.deadline())
	defer cancel()
	for {
		r := &request{words: l.renewal(), lane: leaseLane, isRenewal: true}
		switch isHeld, err := asBool(c.send(ctx, r)); {
		case err == ErrClosed: // Close ends the lease.
		case isHeld:
			l.keep(r.sentAt, r.sentAt.Add(l.trusted))
		case err == nil:
			l.lose("its lease expired, or another client released it")
		case sleep(ctx, tick):
			continue
		default:
			l.lose("it was not renewed in time: " + detail(err))
		}
		return
	}
}

func (l *lease) lose(why string) { l.end(fmt.Errorf("%w: %s", l.lost, why)) }

// end stops the renewals and ends the context. The first cause stays.
func (l *lease) end(cause error) {
	l.cancel(cause)
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.timer != nil {
		l.timer.Stop()
	}
}
