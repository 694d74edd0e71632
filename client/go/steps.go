package quorate

// The calls of durable steps. steps_run.go has the state behind them.

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"time"
)

// Step calls a function, and stores its value like a result. Later deliveries only get the value.
//
// Inside the function, [Delivery.Tx] and [Delivery.Lock] belong to the step, which commits exactly
// once. The function itself may run again. Its error or panic fails the delivery, even if the handler
// ignores or recovers it. After [Reject], and in the last attempt, Step returns [ErrStepFailed] instead.
//
// The end of ctx is such an error too, before the function and during the commit. But if the
// function returns a value after that end, the commit still gets 1 s. An undo with this context
// would not run, so pass the handler's own, and call [context.WithTimeout] inside the function.
//
// Steps, waits and children need feature level 4, and each needs a name of its own. They run one at
// a time; only spawns, and calls whose values are stored, may overlap. A handler returns each of
// their errors that it does not know, such as [ErrSuspended]. If it goes on calling instead, the
// worker answers without it at the 10th call, and ends its goroutine at the 10,000th.
func Step[R any](ctx context.Context, job *Delivery, name string, work func(context.Context) (R, error)) (R, error) {
	if work != nil {
		if stored := job.replay(name); stored != nil {
			return decodeResult[R](job.worker.client, bytes.Clone(stored))
		}
	}
	return valueOf[R](ctx, job, stepsCall{kind: stepCall, name: name}, func(s *steps) ([]byte, error) {
		if work == nil {
			return nil, s.reject("the function of the step %q is nil", name)
		}
		return s.step(ctx, name, func(ctx context.Context) (string, error) {
			value, err := work(ctx)
			if err != nil {
				return "", err
			}
			stored, err := encodeResult(job.worker.client, subject{asStep, name}, value)
			if err != nil {
				return "", s.reject("cannot encode the value of the step %q: %w", name, err)
			}
			return stored, nil
		})
	})
}

// Sleep returns [ErrSuspended] until the time has passed, or a signal with this name has come. The
// job then runs again. The context limits only the call, and not the sleep.
func (d *Delivery) Sleep(ctx context.Context, name string, duration time.Duration) error {
	return d.callSteps(ctx, stepsCall{kind: waitCall, name: name}, func(s *steps) error {
		_, err := s.signal(ctx, name, "SLEEP", name, millis(max(duration, 0)))
		return err
	})
}

// WaitFor returns the value of a signal, or [ErrSuspended] until one has come. After the timeout,
// counted from the first call, it returns [ErrWaitTimeout]. With 0, it waits for ever, and a
// negative timeout is over at once. The context limits only the call, and not the wait.
func WaitFor[R any](ctx context.Context, job *Delivery, name string, timeout time.Duration) (R, error) {
	return valueOf[R](ctx, job, stepsCall{kind: waitCall, name: name}, func(s *steps) ([]byte, error) {
		found, err := s.signal(ctx, name, with([]string{"SIGNAL", name}, timeout != 0, "TIMEOUT", millis(max(timeout, 0)))...)
		if err != nil || found.state != "timeout" && string(found.value) != timedOut {
			return found.value, err
		}
		s.noteFailure(name, "the signal has not come in time")
		note := ""
		if s.entry("step", name).value != nil {
			note = storedNote
		}
		return nil, Reject(fmt.Errorf("%w: %q%s", ErrWaitTimeout, name, note))
	})
}

// Child is a job that [Task.Spawn] has published.
type Child[R any] struct {
	parent *Delivery
	name   string
	id     int64
}

// Children are the jobs that [Task.SpawnMany] has published, in the order of their bodies.
// [Delivery.Join] takes them as one argument.
type Children[R any] []*Child[R]

// Spawned is a [*Child] or [Children] with any type of result.
type Spawned interface {
	// appendNames appends "" for a child that is nil.
	appendNames(names []string) []string
}

func (c *Child[R]) appendNames(names []string) []string {
	if c == nil {
		return append(names, "")
	}
	return append(names, c.name)
}

func (c Children[R]) appendNames(names []string) []string {
	for _, child := range c {
		names = child.appendNames(names)
	}
	return names
}

var errNoChild = invalid("the child is nil; check the error of Spawn")

// ID names the child for life.
func (c *Child[R]) ID() int64 { return c.id }

// Result returns the value of the child's handler, and waits like [Delivery.Join] if it must. It
// returns [ErrStepFailed] if the child has died or was removed.
func (c *Child[R]) Result(ctx context.Context) (R, error) {
	if c == nil {
		return *new(R), errNoChild
	}
	call := stepsCall{kind: joinCall, children: []string{c.name}}
	return valueOf[R](ctx, c.parent, call, func(s *steps) ([]byte, error) { return s.result(ctx, c.name) })
}

// Join returns [ErrSuspended] until all these children have ended, well or not. The context limits
// only the call, and not the wait.
func (d *Delivery) Join(ctx context.Context, children ...Spawned) error {
	var names []string
	for _, child := range children {
		if child == nil {
			names = append(names, "")
		} else {
			names = child.appendNames(names)
		}
	}
	return d.callSteps(ctx, stepsCall{kind: joinCall, children: names}, func(s *steps) error {
		if slices.Contains(names, "") {
			return errNoChild
		}
		return s.join(ctx, names)
	})
}

func valueOf[R any](ctx context.Context, job *Delivery, call stepsCall, read func(*steps) ([]byte, error)) (value R, err error) {
	err = job.callSteps(ctx, call, func(s *steps) error {
		stored, err := read(s)
		if err == nil && stored != nil {
			value, err = decodeResult[R](job.worker.client, bytes.Clone(stored))
		}
		return err
	})
	return value, err
}

// Signal gives a value to the job's [WaitFor] with this name, or ends such a [Delivery.Sleep], also in
// advance. It returns false if the name has a value already or its time is over, and [ErrNotFound] if
// the job is done or gone. It needs feature level 4.
func (h *Handle[R]) Signal(ctx context.Context, name string, value any) (bool, error) {
	encoded, err := encodeSignal(name, value)
	if err != nil {
		return false, err
	}
	stored, err := encoded.storedBy(h.client)
	if err != nil {
		return false, err
	}
	return h.signal(ctx, name, stored)
}

// TimeOut is like [Handle.Signal], but the [WaitFor] returns [ErrWaitTimeout]. So a test need not wait.
func (h *Handle[R]) TimeOut(ctx context.Context, name string) (bool, error) {
	return h.signal(ctx, name, timedOut)
}

func (h *Handle[R]) signal(ctx context.Context, name, stored string) (bool, error) {
	reply, err := h.client.send(ctx, write("QSIGNAL", h.topic, decimal(h.id), name, stored))
	if err == nil && reply == nil {
		err = h.gone(ctx, "is done, was removed, has expired or is unknown", "")
	}
	return asBool(reply, err)
}

// Signal is like [Handle.Signal]. Its reply is 1, 0 if it is too late, or nil if the job is gone.
func (tx *Tx) Signal(topic string, id int64, name string, value any) {
	if encoded, err := encodeSignal(name, value); err != nil {
		tx.fail(err)
	} else {
		tx.addCommand(txCommand{[]string{"QSIGNAL", topic, decimal(id), name}, &encoded})
	}
}
