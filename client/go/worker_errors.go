package quorate

// What an error means for its job. Nothing here logs or answers.

import (
	"cmp"
	"errors"
	"fmt"
	"runtime/debug"
	"strings"
	"time"

	"github.com/quorate/quorate/client/go/internal/rules"
)

const (
	reasonBytesMax = 4096
	// A program of the handler can die of a SIGTERM so long before this process has acted on its own.
	stopMayFollowWithin = 250 * time.Millisecond
)

type postponement struct{ error }

func (postponement) Is(target error) bool { return target == ErrPostponed }

// Postpone returns an error for a handler: the job runs again after the delay, without a failure. A
// delay counts as at most 400 days, with a warning. A negative one means now. The same holds for
// [RetryAfter]. For a delay without a unit, both return [ErrInvalid], which is a failure.
func Postpone(delay time.Duration) error {
	if err := checkUnit("the delay of Postpone", delay); err != nil {
		return err
	}
	err := postponement{fmt.Errorf("the job is postponed by %v", delay)}
	return &rules.Outcome{Kind: rules.Postponed, Err: err, Delay: delay}
}

// RetryAfter returns an error for a handler: the job fails, and runs again after this delay instead
// of the topic's backoff.
func RetryAfter(delay time.Duration, reason error) error {
	if err := checkUnit("the delay of RetryAfter", delay); err != nil {
		return errors.Join(err, reason)
	}
	return &rules.Outcome{Kind: rules.Retry, Err: cmp.Or(reason, errors.New("the handler has asked for a retry")), Delay: delay}
}

// Reject returns an error for a handler: the job becomes a dead letter at once.
func Reject(reason error) error {
	return &rules.Outcome{Kind: rules.Rejected, Err: cmp.Or(reason, errors.New("the handler has rejected the job")), IsIntended: true}
}

// rejection is the library's own Reject: the job dies of an error.
func rejection(reason error) error { return outcome(rules.Rejected, reason) }

func outcome(kind rules.Kind, err error) *rules.Outcome { return &rules.Outcome{Kind: kind, Err: err} }

func suspension(kind rules.Kind, why string) *rules.Outcome {
	return outcome(kind, fmt.Errorf("%w: %s", ErrSuspended, why))
}

func notCommitted(loss error) error {
	return &rules.Outcome{Kind: rules.Returned, Err: loss, Warning: "a job is not committed"}
}

func withoutRoom(refusal error) *rules.Outcome {
	return &rules.Outcome{Kind: rules.NoRoom, Err: refusal, Reason: detail(refusal), Warning: "a job will run again"}
}

// ownError takes an error of the program while no call has ended the delivery. An ErrSuspended then
// belongs to another job. It must be a failure, or this job would run again at once for ever.
func ownError(err error) error {
	if errors.Is(err, ErrSuspended) {
		return outcome(rules.Failed, err)
	}
	return err
}

// outcomeOf says what an error of the handler, of a step or of the commit means for the job.
func (d *Delivery) outcomeOf(err error) rules.Outcome {
	o, chosen := rules.Outcome{Kind: rules.Failed}, new(rules.Outcome)
	switch refusal := orZero(d.locks.refusal.Load()); {
	case errors.As(err, &chosen):
		o = *chosen
	case d.worker.client.open.Err() != nil:
		o.Kind = rules.Returned // Close has ended the calls of the handler.
	case errors.Is(err, refusal):
		o = *withoutRoom(refusal)
	case d.locks.explains(err):
		o.Kind, o.Warning = rules.LockLost, "a job will run again"
	case isEndOfProgram(err):
		sleep(d.worker.supply.slots.ctx, stopMayFollowWithin)
	}
	if o.Kind == rules.Failed && isClosed(d.worker.stopping) { // The stop may be its cause.
		o.Kind, o.Warning = rules.Returned, "a job will run again"
	}
	if o.Err = err; o.IsFailure() {
		o.Reason = reasonOf(err)
	}
	return o
}

// isEndOfProgram looks for the texts of exec.ExitError, because handlers often wrap it with %v.
func isEndOfProgram(err error) bool {
	text := err.Error()
	return strings.Contains(text, "signal: ") || strings.Contains(text, "exit status ")
}

// isError reports whether the job has failed with an unexpected error, or dies without the application's Reject.
func (d *Delivery) isError(o rules.Outcome) bool {
	if o.Kind == rules.Retry {
		d.mu.Lock()
		defer d.mu.Unlock()
		return d.LastAttempt
	}
	return o.IsFailure() && !o.IsIntended
}

// failureFields tell a dead letter from a retry, because the log can have both at one level.
func (d *Delivery) failureFields(o rules.Outcome) []any {
	d.mu.Lock()
	defer d.mu.Unlock()
	if (o.Kind == rules.Rejected || d.LastAttempt) && !d.lease.isAmongDeadLetters() {
		return []any{"error", o.Err, "dead_letter", true}
	}
	return []any{"error", o.Err}
}

func reasonOf(err error) string {
	for o, ok := err.(*rules.Outcome); ok; o, ok = err.(*rules.Outcome) {
		err = o.Err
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
