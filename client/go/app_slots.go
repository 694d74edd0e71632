package quorate

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quorate/quorate/client/go/internal/rules"
)

// sharedSlots feeds the slots of an app from the supplies of its tasks, as the rule Turns decides.
//
// Invariant: each change of a supply or a slot goes through update, which then starts all jobs and
// requests that may start. Nothing waits for a reply while it has the mutex.
type sharedSlots struct {
	ctx          context.Context // Ends at the stop.
	concurrency  int
	supplies     []*taskSupply
	unanswered   group        // Counts the deliveries, including those with a pending result.
	overrunCount atomic.Int64 // For probes.

	mu          sync.Mutex
	turns       *rules.Turns
	overruns    overruns
	startedJobs int64
	alarm       *time.Timer
	alarmAt     time.Time
}

func newSharedSlots(ctx context.Context, workers []*workerContext, concurrency int, stop func(error)) *sharedSlots {
	s := &sharedSlots{ctx: ctx, concurrency: concurrency, overruns: overruns{}}
	var limits []int
	for number, w := range workers {
		supply := newTaskSupply(s, number, w, stop)
		w.report = func(event slotEvent) { s.report(supply, event) }
		s.supplies = append(s.supplies, supply)
		limits = append(limits, w.Concurrency)
	}
	s.turns = rules.NewTurns(concurrency, limits)
	return s
}

// start returns a function that ends the watch for removed jobs.
func (s *sharedSlots) start() (stopListening func()) {
	var leaves []func()
	s.update(func(time.Time) {
		for _, supply := range s.supplies {
			leaves = append(leaves, supply.client.removals.listenWith(supply.source, supply.onRemoval))
			supply.askLimits()
		}
	})
	return func() {
		for _, leave := range leaves {
			leave()
		}
	}
}

func (s *sharedSlots) update(change func(now time.Time)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := time.Now()
	change(now)
	if s.ctx.Err() != nil {
		return
	}
	s.fetch(now)
	if s.startJobs(now) {
		s.fetch(now)
	}
	s.setAlarm(s.turns.CheckAt)
}

func (s *sharedSlots) fetch(now time.Time) {
	for _, fetch := range s.turns.Fetches(now) {
		s.supplies[fetch.Task].send(fetch, now)
	}
}

// startJobs reports whether any task has had a turn.
func (s *sharedSlots) startJobs(now time.Time) (hasChanged bool) {
	for {
		number, isFound := s.turns.NextTask()
		if !isFound {
			return hasChanged
		}
		hasChanged = true
		if s.supplies[number].startJob(now) {
			s.startedJobs++
			s.unanswered.enter()
		}
	}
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

func (s *sharedSlots) report(supply *taskSupply, event slotEvent) {
	if event.needsAck { // Nearly all jobs of tasks commit with a result, so this ACK needs no batch.
		supply.acknowledge([]string{event.job.lease.receipt})
	}
	s.update(func(now time.Time) {
		s.overruns.note(event)
		s.overrunCount.Store(int64(len(s.overruns)))
		s.turns.Concurrency = max(s.concurrency-s.overruns.takenSlots(), 0)
		if event.isPending || event.isOver {
			supply.freeSlot(event.job, now)
		}
		if event.isOver {
			delete(supply.deliveries, event.job)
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

func (s *sharedSlots) isFull() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.turns.IsFull()
}

type activity struct {
	isIdle      bool
	startedJobs int64
}

func (s *sharedSlots) activity() activity {
	s.mu.Lock()
	defer s.mu.Unlock()
	jobs := 0
	for _, supply := range s.supplies {
		jobs += len(supply.deliveries) + len(supply.ready)
	}
	return activity{isIdle: jobs == 0, startedJobs: s.startedJobs}
}
