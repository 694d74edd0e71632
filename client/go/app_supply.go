package quorate

import (
	"context"
	"maps"
	"time"

	"github.com/quorate/quorate/client/go/internal/rules"
)

const (
	// Without BLOCK, a FETCH whose reply is in doubt would count a failure.
	blockInTurn    = time.Millisecond
	askLimitsAfter = 10 * time.Second
)

// A taskSupply is the supply of one task in an app. It reports to Turns, and fetches only when it is told
// to. Except for onRemoval and renew, its methods run within sharedSlots.update.
type taskSupply struct {
	supply
	slots        *sharedSlots
	number       int
	worker       *workerContext
	running      map[*Delivery]rules.Job // The deliveries that have a slot.
	deliveries   map[*Delivery]struct{}  // Also those with a pending result.
	cancelFetch  context.CancelFunc
	rateInterval time.Duration
	fetchedAt    time.Time
	hasTimer     bool // A timer will call reportReady.
	askLimitsAt  time.Time
}

func newTaskSupply(slots *sharedSlots, number int, w *workerContext, stop func(error)) *taskSupply {
	s := &taskSupply{slots: slots, number: number, worker: w, running: map[*Delivery]rules.Job{}, deliveries: map[*Delivery]struct{}{}}
	s.supply = newSupply(w, maps.Values(s.running), func(err error) { stop(inTask(w.topic, err)) })
	return s
}

func (s *taskSupply) send(fetch rules.Fetch, now time.Time) {
	ahead := 0
	if fetch.MayPrefetch {
		if s.prefetch.ShouldAskLimits(now) {
			s.askLimits()
		}
		ahead = s.prefetch.Count(now)
	}
	block := blockInTurn
	if fetch.Listens {
		block = idleBlock(now)
	}
	fetchMessages := s.newFetch(fetch.Slots, ahead, block)
	if fetchMessages == nil {
		return
	}
	ctx, cancel := context.WithCancel(s.slots.ctx)
	s.cancelFetch = cancel
	s.slots.turns.NoteRequest(s.number, now)
	s.requests.start(func() {
		defer cancel()
		messages := fetchMessages(ctx)
		s.slots.update(func(now time.Time) { s.noteReply(messages, now) })
	})
}

func (s *taskSupply) noteReply(messages []message, now time.Time) {
	var age time.Duration
	if len(messages) > 0 {
		s.fetchedAt = now
		age = fromMillis(messages[0].row.Int("age"))
	}
	s.slots.turns.NoteReply(s.number, len(messages) > 0, age, now)
	s.admit(messages)
	if s.slots.ctx.Err() != nil {
		s.giveBackReady()
		return
	}
	s.reportReady(now)
	if len(messages) > 0 && now.After(s.askLimitsAt) {
		s.askLimitsAt = now.Add(askLimitsAfter)
		s.askLimits()
	}
}

func (s *taskSupply) askLimits() {
	s.requests.start(func() {
		limits, rateInterval := s.readLimits(s.slots.ctx)
		s.slots.update(func(now time.Time) {
			s.prefetch.NoteLimits(limits, now)
			if limits != nil {
				s.rateInterval = rateInterval
				s.slots.turns.NoteLimits(s.number, *limits, rateInterval > 0)
			}
		})
	})
}

// startJob returns false if the job may not begin after all.
func (s *taskSupply) startJob(now time.Time) bool {
	if !s.reportReady(now) {
		return false
	}
	m := s.take()
	d := startDelivery(s.worker, m, now)
	s.running[d] = rules.Job{Tenant: m.tenant, BegunAt: now}
	s.deliveries[d] = struct{}{}
	s.slots.turns.NoteStart(s.number, now)
	s.reportReady(now)
	return true
}

func (s *taskSupply) freeSlot(d *Delivery, now time.Time) {
	if job, hasSlot := s.running[d]; hasSlot {
		delete(s.running, d)
		s.prefetch.NoteEnd(job, now)
		s.slots.turns.NoteEnd(s.number, job.BegunAt, now)
		s.reportReady(now)
	}
}

// reportReady requeues the jobs that have waited too long, and reports whether another one may begin.
func (s *taskSupply) reportReady(now time.Time) bool {
	if now.Sub(s.fetchedAt) < s.rateInterval {
		s.keepWaiting(now)
	}
	before := len(s.ready)
	count := 0
	if s.hasNext(true, now) {
		count = len(s.ready)
	}
	if len(s.ready) < before {
		s.slots.turns.NoteRequeue(s.number)
	}
	s.slots.turns.NoteReady(s.number, count)
	if len(s.ready) > 0 && !s.hasTimer {
		s.hasTimer = true
		time.AfterFunc(min(readyCheckEvery, s.lease/6), func() { s.slots.update(s.onTimer) })
	}
	return count > 0
}

func (s *taskSupply) onTimer(now time.Time) {
	s.hasTimer = false
	s.reportReady(now)
}

// keepWaiting renews the jobs of a task with a rate. A requeue costs one interval of it, so they stay for as long.
func (s *taskSupply) keepWaiting(now time.Time) {
	for at, m := range s.ready {
		if waited := now.Sub(m.receivedAt); !m.isAhead && waited > s.waitMax() && waited < s.lease {
			s.ready[at].receivedAt = now
			s.requests.start(func() { s.renew(receiptOf(m.row)) })
		}
	}
}

func (s *taskSupply) renew(receipt string) {
	ctx, cancel := context.WithTimeout(s.slots.ctx, s.lease)
	defer cancel()
	r := &request{words: s.command("EXTEND", receipt, "LEASE", millis(s.lease)), lane: leaseLane, isRenewal: true}
	if isHeld, err := asBool(s.client.send(ctx, r)); err == nil && !isHeld {
		s.slots.update(func(now time.Time) {
			s.dropRemoved([]string{receipt})
			s.reportReady(now)
		})
	}
}

func (s *taskSupply) onRemoval(receipt string) {
	s.slots.update(func(now time.Time) {
		s.dropRemoved([]string{receipt})
		s.reportReady(now)
		for d := range s.deliveries {
			if d.lease.receipt == receipt {
				d.lease.lose("it was removed")
			}
		}
	})
}
