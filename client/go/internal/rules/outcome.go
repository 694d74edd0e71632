// Package rules has the decisions of a worker, without I/O. The caller passes the time and random
// numbers, and holds the mutex. All libraries test their rules with tests/data/worker_rules.json.
package rules

import "time"

// Kind is a way in which a delivery ends.
type Kind string

// The kinds of outcomes. The last three are failures.
const (
	Done      Kind = "done"      // The job still needs its ACK.
	Committed Kind = "committed" // Its transaction has included the ACK.
	Waiting   Kind = "waiting"   // QWAIT has ended the delivery.
	Lost      Kind = "lost"      // The cluster has said that the delivery is over.
	Returned  Kind = "returned"
	Postponed Kind = "postponed"
	LockLost  Kind = "lock_lost"
	LockBusy  Kind = "lock_busy"
	NoRoom    Kind = "no_room"
	Retry     Kind = "retry"
	Failed    Kind = "failed"
	Rejected  Kind = "rejected"
)

// Outcome says how a delivery ends. With an Err it is an error too, so that a handler can return it.
type Outcome struct {
	Kind          Kind
	Err           error
	Delay         time.Duration // For Postponed, LockBusy and Retry.
	Reason        string
	Warning       string // For the log, if the outcome is no failure.
	IsProvisional bool   // A step was cancelled or has panicked. The error of the handler tells more.
	IsIntended    bool   // For Rejected: the application has chosen it, and not the library.
}

func (o *Outcome) Error() string { return o.Err.Error() }

func (o *Outcome) Unwrap() error { return o.Err }

// IsFailure reports whether the outcome counts toward a dead letter.
func (o *Outcome) IsFailure() bool { return o.Kind == Retry || o.Kind == Failed || o.Kind == Rejected }

// IsInterruption reports whether the job goes back although its handler has neither chosen that nor failed.
func (o *Outcome) IsInterruption() bool {
	return o.Kind == Returned || o.Kind == LockLost || o.Kind == LockBusy || o.Kind == NoRoom
}

// FailsForGood reports whether the outcome would make the job a dead letter.
func (o *Outcome) FailsForGood(isLastAttempt, isDeadLetter bool) bool {
	return o.IsFailure() && isLastAttempt || o.Kind == Rejected && !isDeadLetter
}

// Nack has the options of a NACK.
type Nack struct {
	Keep, Dead, Backoff, HasDelay bool
	Delay                         time.Duration
	Reason                        string
}

// NackFor returns nil if an outcome needs no NACK. The random number is from 0 to 1.
func NackFor(o Outcome, attempt int, isDeadLetter bool, random float64) *Nack {
	switch o.Kind {
	case Returned:
		return &Nack{Keep: true}
	case Postponed:
		return &Nack{Keep: true, HasDelay: true, Delay: max(o.Delay, 0)}
	case LockLost:
		return &Nack{Keep: true, HasDelay: true, Delay: DoubledDelay(0, random)}
	case LockBusy:
		return &Nack{Keep: true, HasDelay: true, Delay: o.Delay, Reason: o.Reason}
	case NoRoom:
		return &Nack{Keep: true, HasDelay: true, Delay: DoubledDelay(attempt-1, random), Reason: o.Reason}
	case Retry:
		return &Nack{HasDelay: true, Delay: max(o.Delay, 0), Reason: o.Reason}
	case Failed:
		return &Nack{Backoff: true, Reason: o.Reason}
	case Rejected: // A dead letter cannot become one again.
		return &Nack{Dead: !isDeadLetter, Backoff: isDeadLetter, Reason: o.Reason}
	}
	return nil
}

// DoubledDelay is an exponential backoff from 1 s to 5 minutes, with up to 25 % of jitter.
func DoubledDelay(times int, random float64) time.Duration {
	delay := time.Second << min(max(times, 0), 10)
	return min(time.Duration(float64(delay)*(1+random/4)), 5*time.Minute)
}
