package quorate

// Invariants:
//   - The first error in decided stays, and none is set after isClosed.
//   - No call and no request begins once decided or isClosed is set.
//   - The answer to a delivery is chosen after close and settle, so no request overtakes it.

import (
	"cmp"
	"sync"
)

// An ending collects what says how a delivery ends. Its calls write to it, and [Delivery.conclude]
// reads it.
type ending struct {
	mu       sync.Mutex
	decided  error // A call has ended the delivery, whatever the handler does afterwards.
	isClosed bool  // The handler has ended, or the worker has given it up.
	calls    int   // Those that run. Reads of stored values do not count.
	kind     callKind
	requests sync.WaitGroup // Of calls, without a reply yet.
	// The first reply that has ended the delivery. It counts more than decided, and than the handler.
	fact  error
	waits bool // QWAIT has ended the delivery in the cluster.
}

var errHandlerEnded = invalid("the handler of this job has ended; wait for each goroutine that uses the job")

// decide returns the error of the call that wants to end the delivery.
func (e *ending) decide(err error) error {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.decided == nil && !e.isClosed {
		e.decided = err
	}
	return cmp.Or(e.decided, err)
}

// overrule is like decide, for what the cluster has done.
func (e *ending) overrule(fact error) error {
	e.mu.Lock()
	e.fact = cmp.Or(e.fact, fact)
	e.mu.Unlock()
	return e.decide(fact)
}

// refusal returns nil while the delivery goes on.
func (e *ending) refusal() error {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.refusalLocked()
}

func (e *ending) refusalLocked() error {
	if e.decided == nil && e.isClosed {
		return errHandlerEnded
	}
	return e.decided
}

// beginCall returns false if the delivery has ended, or if the call ends it by an overlap.
func (e *ending) beginCall(kind callKind) bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.refusalLocked() != nil {
		return false
	}
	if e.calls > 0 && (kind != spawnCall || e.kind != spawnCall) {
		e.decided = overlapOf(e.kind, kind)
		return false
	}
	e.calls, e.kind = e.calls+1, kind
	return true
}

func (e *ending) endCall() {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.calls--; e.calls == 0 {
		e.kind = noCall
	}
}

func (e *ending) runningCall() callKind {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.kind
}

// beginRequest returns false if the delivery has ended.
func (e *ending) beginRequest() bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.refusalLocked() != nil {
		return false
	}
	e.requests.Add(1)
	return true
}

func (e *ending) endRequest() { e.requests.Done() }

func (e *ending) noteWaiting() {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.waits = true
}

// close returns what the calls have done so far. Only its first caller answers the delivery.
func (e *ending) close() (isFirst bool, running callKind, decided error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	isFirst, e.isClosed = !e.isClosed, true
	return isFirst, e.kind, e.decided
}

// settle waits for the requests that are on their way.
func (e *ending) settle() (waits bool, fact error) {
	e.requests.Wait()
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.waits, e.fact
}
