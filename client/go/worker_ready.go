package quorate

// The fetched jobs of a supply. Those that find no slot soon go back, so that they do not wait behind a
// slow job while other workers are idle.

import (
	"context"
	"slices"
	"time"

	"github.com/quorate/quorate/client/go/internal/rules"
	"github.com/quorate/quorate/client/go/internal/wire"
)

const readyCheckEvery = 100 * time.Millisecond

func (s *supply) admit(messages []message) {
	for _, m := range messages {
		if m.row.Int("suspect") == 0 {
			s.ready = append(s.ready, m)
		} else { // It comes first, or it would have to wait for the end of the others.
			m.isAhead = false
			s.ready = slices.Insert(s.ready, 0, m)
		}
		s.readyBytes += len(m.body())
		// QINFO shows no tenants if it comes between their jobs.
		s.prefetch.HasTenants = s.prefetch.HasTenants || m.tenant != ""
	}
	if early := s.removed; len(early) > 0 {
		s.removed = nil
		s.dropRemoved(early...)
	}
}

func (s *supply) take() message {
	m := s.ready[0]
	s.ready[0] = message{}
	s.ready, s.readyBytes = s.ready[1:], s.readyBytes-len(m.body())
	return m
}

func (s *supply) giveBackReady() {
	for len(s.ready) > 0 {
		s.giveBack(s.take().row)
	}
}

// waitMax is how long a job may wait for a slot.
func (s *supply) waitMax() time.Duration { return min(time.Second, s.worker.Lease/3) }

// reportReady requeues the jobs that have waited too long, and reports whether another one may begin.
func (s *supply) reportReady(now time.Time) bool {
	if now.Sub(s.fetchedAt) < s.rateInterval {
		s.keepWaiting(now)
	}
	before := len(s.ready)
	count := 0
	if s.hasNext(now) {
		count = len(s.ready)
	}
	if len(s.ready) < before {
		s.slots.turns.NoteRequeue(s.number)
	}
	s.slots.turns.NoteReady(s.number, count)
	if len(s.ready) > 0 && !s.hasTimer {
		s.hasTimer = true
		time.AfterFunc(min(readyCheckEvery, s.worker.Lease/6), func() { s.slots.update(s.onTimer) })
	}
	return count > 0
}

func (s *supply) onTimer(now time.Time) {
	s.hasTimer = false
	s.reportReady(now)
}

func (s *supply) hasNext(now time.Time) bool {
	for len(s.ready) > 0 {
		m := &s.ready[0]
		isStale := now.Sub(m.receivedAt) > s.waitMax() || !s.worker.Detached && !m.fetch.conn.isAlive()
		if !isStale {
			if !m.isAhead {
				return true
			}
			if until := s.prefetch.HeldUntil(m.tenant, now); until.IsZero() || now.Before(until) {
				return until.IsZero()
			}
		}
		s.giveBack(s.take().row)
	}
	return false
}

// keepWaiting renews the jobs of a topic with a rate. A requeue costs one interval of it, so they stay for as long.
func (s *supply) keepWaiting(now time.Time) {
	for at, m := range s.ready {
		if waited := now.Sub(m.receivedAt); !m.isAhead && waited > s.waitMax() && waited < s.worker.Lease {
			s.ready[at].receivedAt = now
			s.requests.start(func() { s.renew(receiptOf(m.row)) })
		}
	}
}

// renew runs without the mutex.
func (s *supply) renew(receipt string) {
	ctx, cancel := context.WithTimeout(s.slots.ctx, s.worker.Lease)
	defer cancel()
	r := &request{words: s.command("EXTEND", receipt, "LEASE", millis(s.worker.Lease)), lane: leaseLane, isRenewal: true}
	if isHeld, err := asBool(s.client.send(ctx, r)); err == nil && !isHeld {
		s.slots.update(func(now time.Time) {
			s.dropRemoved(receipt)
			s.reportReady(now)
		})
	}
}

func (s *supply) dropRemoved(receipts ...string) {
	if s.isFetching {
		s.removed = append(s.removed[max(len(s.removed)-rules.IDsMax, 0):], receipts...)
	}
	s.ready = slices.DeleteFunc(s.ready, func(m message) bool {
		isRemoved := slices.Contains(receipts, receiptOf(m.row))
		if isRemoved {
			s.readyBytes -= len(m.body())
		}
		return isRemoved
	})
}

// noteRemoval takes a push of CLIENT REMOVALS. It runs in the reader of a connection, so it must not wait for a reply.
func (c *Client) noteRemoval(push any) {
	words := wire.As[[]any](push)
	if len(words) < 5 || wire.Text(words[0]) != "removed" {
		return
	}
	for key := range c.supplies.Range {
		if s := key.(*supply); s.topic == wire.Text(words[1]) && s.groupName() == wire.Text(words[2]) {
			s.slots.update(func(now time.Time) { s.noteRemoval(receiptOf(words[3:]), now) })
		}
	}
}

func (s *supply) noteRemoval(receipt string, now time.Time) {
	s.dropRemoved(receipt)
	s.reportReady(now)
	for d := range s.deliveries {
		if d.lease.receipt == receipt {
			d.lease.lose("it was removed")
		}
	}
}
