package quorate

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quorate/quorate/client/go/internal/rules"
)

// Beyond this many handlers that go on after their jobs, each takes a slot, so that they cannot pile up.
const overrunsMax = 32

// sharedSlots feeds the slots of an app from the supplies of its handlers, as the rule Turns decides.
//
// Invariant: each change of a supply or a slot goes through update, which then starts all jobs and
// requests that may start. Nothing waits for a reply while it has the mutex.
type sharedSlots struct {
	ctx          context.Context // Ends at the stop.
	concurrency  int
	supplies     []*supply
	unanswered   group        // Counts the deliveries, including those with a pending result.
	overrunCount atomic.Int64 // For probes.

	mu          sync.Mutex
	turns       *rules.Turns
	running     int                    // For Turns, a job also runs while it has lent its slot.
	overruns    map[*Delivery]struct{} // The handlers that go on after their jobs.
	loans       loans
	isolation   *isolation // The last one that has held this app up.
	startedJobs int64
	alarm       *time.Timer
	alarmAt     time.Time
}

// A slotEvent says that a job is over or has a pending result, or else that a handler has returned after its job.
type slotEvent struct {
	job       *Delivery
	isOver    bool
	isPending bool
	needsAck  bool
	isOverrun bool // The handler goes on, and may never end.
}

func newSharedSlots(ctx context.Context, workers []*workerContext, concurrency int, stop func(error)) *sharedSlots {
	s := &sharedSlots{ctx: ctx, concurrency: concurrency, overruns: map[*Delivery]struct{}{}, loans: newLoans()}
	var limits []int
	for number, w := range workers {
		w.supply = newSupply(s, number, w, stop)
		s.supplies = append(s.supplies, w.supply)
		limits = append(limits, w.Concurrency)
	}
	s.turns = rules.NewTurns(concurrency, limits)
	return s
}

// start returns a function that ends the watch for removed jobs.
func (s *sharedSlots) start() (stopListening func()) {
	s.update(func(time.Time) {
		for _, supply := range s.supplies {
			supply.client.supplies.Store(supply, nil)
			supply.askLimits()
		}
	})
	return func() {
		for _, supply := range s.supplies {
			supply.client.supplies.Delete(supply)
		}
	}
}

func (s *sharedSlots) update(change func(now time.Time)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := time.Now()
	change(now)
	for len(s.loans.claims) > 0 && s.running-len(s.loans.lent)-len(s.loans.claims) < s.usableSlots() {
		if job := s.loans.claims[0].job; process.enter(job) {
			s.loans.end(job)
		}
	}
	if s.ctx.Err() != nil {
		return
	}
	s.fetch(now)
	if s.startJobs(now) {
		s.fetch(now)
	}
	s.setAlarm(s.turns.CheckAt)
}

// usableSlots is negative while a suspect has the process to itself. An update follows the end of that.
func (s *sharedSlots) usableSlots() int {
	present := process.isolation.Load()
	if present == nil {
		return max(s.concurrency-max(len(s.overruns)-overrunsMax, 0), 0)
	}
	if s.isolation != present {
		s.isolation = present
		context.AfterFunc(present.ctx, func() { s.update(func(time.Time) {}) })
		for _, supply := range s.supplies {
			supply.cancelFetch()
		}
	}
	return -1
}

// limitTurns gives Turns the slots for new jobs, and reports whether any job may start.
func (s *sharedSlots) limitTurns() bool {
	s.turns.Concurrency = 0
	if usable := s.usableSlots(); usable >= 0 {
		s.turns.Concurrency = usable + len(s.loans.lent)
	}
	return s.turns.Concurrency > 0
}

func (s *sharedSlots) fetch(now time.Time) {
	if !s.limitTurns() {
		return
	}
	if only := s.supplies[0]; len(s.supplies) == 1 { // It needs no turns, so one long FETCH asks for all free slots.
		free := min(s.turns.Concurrency, only.worker.Concurrency) - s.running
		only.send(rules.Fetch{Slots: max(free, 0), Listens: true, MayPrefetch: true}, now)
		return
	}
	for _, fetch := range s.turns.Fetches(now) {
		if s.supplies[fetch.Task].send(fetch, now) {
			s.turns.NoteRequest(fetch.Task, now)
		}
	}
}

// startJobs reports whether any handler has had a turn.
func (s *sharedSlots) startJobs(now time.Time) (hasChanged bool) {
	for s.limitTurns() {
		number, isFound := s.turns.NextTask()
		if !isFound {
			break
		}
		hasChanged = true
		if s.supplies[number].startJob(now) {
			s.running++
			s.startedJobs++
			s.unanswered.enter()
		}
	}
	return hasChanged
}

// setAlarm takes the zero time for never.
func (s *sharedSlots) setAlarm(at time.Time) {
	if at.Equal(s.alarmAt) {
		return
	}
	if s.alarm != nil {
		s.alarm.Stop()
	}
	if s.alarmAt = at; !at.IsZero() {
		s.alarm = time.AfterFunc(time.Until(at), func() { s.update(s.withdraw) })
	}
}

func (s *sharedSlots) withdraw(now time.Time) {
	for _, number := range s.turns.Withdrawals(now) {
		s.supplies[number].cancelFetch()
	}
}

func (s *sharedSlots) report(event slotEvent) {
	d := event.job
	supply := d.worker.supply
	s.update(func(now time.Time) {
		if d.hasReturned.Load() {
			delete(s.overruns, d)
		} else if event.isOverrun {
			s.overruns[d] = struct{}{}
			if len(s.overruns) == overrunsMax+1 {
				d.lease.client.log().Warn("quorate: many handlers are still running after their context was cancelled", "topic", d.Topic)
			}
		}
		s.overrunCount.Store(int64(len(s.overruns)))
		if (event.isPending || event.isOver) && supply.freeSlot(d, now) {
			s.running--
			s.loans.end(d)
		}
		if event.needsAck {
			supply.unacknowledged = append(supply.unacknowledged, d.lease.receipt)
			supply.sendAcks()
		}
		if event.isOver {
			process.leave(d)
			delete(supply.deliveries, d)
			s.unanswered.leave()
		}
	})
}

// drain follows the stop. It returns when no handler may go on, at the latest at the end of the grace.
func (s *sharedSlots) drain(grace context.Context) {
	s.update(func(time.Time) {
		s.setAlarm(time.Time{})
		for _, supply := range s.supplies {
			supply.giveBackReady()
		}
	})
	awaitUnlessStalled(grace, s.unanswered.finish(), s.deliveries)
	s.update(func(time.Time) {
		for _, supply := range s.supplies {
			for d := range supply.running {
				d.giveUpAfterGrace()
			}
		}
	})
}

// deliveries yields all that have no answer yet, while it has the mutex.
func (s *sharedSlots) deliveries(yield func(*Delivery) bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, supply := range s.supplies {
		for d := range supply.deliveries {
			if !yield(d) {
				return
			}
		}
	}
}

type activity struct {
	isIdle      bool
	startedJobs int64
}

func (s *sharedSlots) activity() activity {
	s.mu.Lock()
	defer s.mu.Unlock()
	isBusy := slices.ContainsFunc(s.supplies, func(it *supply) bool { return len(it.deliveries)+len(it.ready) > 0 })
	return activity{isIdle: !isBusy, startedJobs: s.startedJobs}
}
