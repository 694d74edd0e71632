package quorate

// What an error means for its job. Nothing here logs or answers.

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"strings"
	"time"

	"github.com/quorate/quorate/client/go/internal/wire"
)

const reasonBytesMax = 4096

// verdict is an error that says what happens to its job.
type verdict struct {
	error
	nack        nack
	isPostponed bool
	warning     string // For the log, if it is no failure.
	// It ends the delivery, but an error of the handler says more: it has the stack of a panic, or it is
	// why an errgroup has cancelled a step.
	yieldsToHandler bool
}

func returning(err error, n nack) error { return &verdict{error: err, nack: n} }

func (v *verdict) Unwrap() error { return v.error }

func (v *verdict) Is(target error) bool { return target == ErrPostponed && v.isPostponed }

// Postpone returns an error for a handler: the job runs again after the delay, without a failure.
// A delay counts as at most 400 days, or 30 days below feature level 4, with a warning. A negative
// one means now. The same holds for [RetryAfter].
func Postpone(delay time.Duration) error {
	return &verdict{error: fmt.Errorf("the job is postponed by %v", delay), nack: nack{keeps: true}.after(delay), isPostponed: true}
}

// RetryAfter returns an error for a handler: the job fails, and runs again after this delay instead
// of the topic's backoff.
func RetryAfter(delay time.Duration, reason error) error {
	return returning(cmp.Or(reason, errors.New("the handler has asked for a retry")), nack{}.after(delay))
}

// Reject returns an error for a handler: the job becomes a dead letter at once.
func Reject(reason error) error {
	return returning(cmp.Or(reason, errors.New("the handler has rejected the job")), nack{isDead: true})
}

func yieldsToHandler(decided error) bool {
	v, ok := decided.(*verdict)
	return ok && v.yieldsToHandler
}

func suspension(why string, n nack) error {
	n.keeps = true
	return returning(fmt.Errorf("%w: %s", ErrSuspended, why), n)
}

func notCommitted(loss error) error {
	return &verdict{error: loss, nack: nack{keeps: true}, warning: "a job is not committed"}
}

func runsAgain(err error, n nack) *verdict {
	n.keeps = true
	return &verdict{error: err, nack: n, warning: "a job will run again"}
}

func (d *Delivery) afterLackOfRoom(err error) *verdict {
	return runsAgain(err, nack{reason: detail(err)}.after(doubledDelay(d.Attempt-1)))
}

// ownError takes an error of the program while no call has ended the delivery. ErrSuspended is then
// not that of this job, which would run again at once for ever.
func ownError(err error) error {
	if errors.Is(err, ErrSuspended) {
		return returning(err, nack{backsOff: true})
	}
	return err
}

// verdictOn says what an error means for its job. Not each error is a failure.
func (d *Delivery) verdictOn(err error) *verdict {
	v, inner := verdict{nack: nack{backsOff: true}}, new(verdict)
	switch refusal := d.lockRefusal.Load(); {
	case errors.As(err, &inner):
		v = *inner
	case d.worker.client.open.Err() != nil:
		v.nack = nack{keeps: true} // Close has ended the calls of the handler.
	case refusal != nil && errors.Is(err, *refusal):
		v = *d.afterLackOfRoom(*refusal)
	case d.comesFromLocks(err):
		v = *runsAgain(err, nack{}.after(jitter(time.Second)))
	}
	if v.nack.isDead && (d.isDeadLetter || wire.TopicName(d.Topic) != d.Topic) {
		v.nack = nack{backsOff: true} // A dead letter cannot become one again.
	}
	v.error = err
	return &v
}

// comesFromLocks reports a deadlock of the job's locks, or the loss of one. Neither is its fault.
func (d *Delivery) comesFromLocks(err error) bool {
	for _, lock := range d.heldLocks() {
		switch {
		case errors.Is(err, ErrDeadlock):
			return true
		case errors.Is(err, ErrFenced), errors.Is(err, ErrLockLost):
			// The refusal can arrive before the news of the loss.
			if isHeld, _ := asBool(d.worker.client.send(context.Background(), cleanup(lock.fence()...))); !isHeld {
				return true
			}
		}
	}
	return false
}

func reasonOf(err error) string {
	for v, ok := err.(*verdict); ok; v, ok = err.(*verdict) {
		err = v.error
	}
	text := err.Error()
	return cmp.Or(strings.ToValidUTF8(text[:min(len(text), reasonBytesMax)], "?"), fmt.Sprintf("%T", err))
}

// panicError must be called by the function that has recovered.
func panicError(cause any) error { return fmt.Errorf("panic: %v\n%s", cause, debug.Stack()) }

// checkError calls the methods of an error while a panic is still recovered. Those of a nil pointer
// often panic.
func checkError(err error) {
	if err != nil {
		_, _ = err.Error(), errors.Is(err, ErrSuspended)
	}
}
