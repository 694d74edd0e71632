package quorate

import (
	"cmp"
	"context"
	"fmt"
	"sync"

	"github.com/quorate/quorate/client/go/internal/rules"
)

// A callGuard applies the rules Decision and Overlap to the goroutines of a handler. Invariants:
//   - No call and no request begins unless the decision is open.
//   - The delivery is answered only after close and the end of all requests, so none overtakes the answer.
type callGuard struct {
	lease    *jobLease
	mu       sync.Mutex
	decision rules.Decision
	overlap  rules.Overlap
	requests sync.WaitGroup // The requests of calls that have no reply yet.
}

var errHandlerEnded = invalid("the handler of this job has ended; wait for each goroutine that uses the job")

// decide returns the error for the call that wants to end the delivery.
func (g *callGuard) decide(outcome error) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.decision.Decide(outcome)
}

func (g *callGuard) reject(format string, args ...any) error {
	return g.decide(rejection(fmt.Errorf(format, args...)))
}

// fail is for an error that a later delivery may not have, as after a deploy.
func (g *callGuard) fail(format string, args ...any) error {
	return g.decide(outcome(rules.Failed, fmt.Errorf(format, args...)))
}

// overrule suspends the job because of what the cluster has done.
func (g *callGuard) overrule(kind rules.Kind, why string) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.decision.Overrule(suspension(kind, why))
}

// state returns a copy of the decision, and the call that runs.
func (g *callGuard) state() (rules.Decision, rules.CallKind) {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.decision, g.overlap.Running
}

// checkOpen returns the error for a call after the end of the delivery, or nil.
func (g *callGuard) checkOpen() error {
	decision, _ := g.state()
	loss := context.Cause(g.lease.ctx)
	if decision.IsClosed && (loss == nil || loss == context.Canceled) {
		loss = errHandlerEnded
	}
	return cmp.Or(decision.First, loss)
}

// ifOpen makes a change under the mutex. If the decision is not open, before or after, it returns an error.
func (g *callGuard) ifOpen(change func()) error {
	g.mu.Lock()
	if g.decision.IsOpen() {
		change()
	}
	isOpen := g.decision.IsOpen()
	g.mu.Unlock()
	if isOpen {
		return nil
	}
	return g.checkOpen()
}

func (g *callGuard) beginRequest() error { return g.ifOpen(func() { g.requests.Add(1) }) }

func (g *callGuard) beginCall(kind rules.CallKind) error {
	return g.ifOpen(func() {
		if advice := g.overlap.Begin(kind); advice != "" {
			_ = g.decision.Decide(overlapError(advice))
		}
	})
}

func (g *callGuard) claimStored(name string) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.decision.IsOpen() && g.overlap.ClaimStored(name)
}

func (g *callGuard) withOverlap(use func(*rules.Overlap)) {
	g.mu.Lock()
	defer g.mu.Unlock()
	use(&g.overlap)
}

// close returns true for its first caller, which answers the delivery, and an error if a call still runs.
func (g *callGuard) close() (isFirst bool, unfinished error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	isFirst, g.decision.IsClosed = !g.decision.IsClosed, true
	if advice := g.overlap.AtReturn(); advice != "" {
		unfinished = overlapError(advice)
	} else if g.overlap.Running != "" {
		unfinished = invalid("the handler has returned while a step still runs; wait for each goroutine that uses the job")
	}
	return isFirst, unfinished
}
