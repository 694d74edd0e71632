package quorate

// The public calls of durable steps.

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/quorate/quorate/client/go/internal/rules"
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
// Each step, wait and child needs a name of its own. They run one at a time; only spawns, and calls
// whose values are stored, may overlap. A handler returns each of their errors that it does not know,
// such as [ErrSuspended]. If it goes on calling instead, the worker answers without it at the 10th
// call, and ends its goroutine at the 10,000th.
func Step[R any](ctx context.Context, job *Delivery, name string, work func(context.Context) (R, error)) (R, error) {
	if stored := job.replayStep(name, work != nil); stored != nil {
		return decodeEntry[R](job, name, stored, false)
	}
	return valueOf[R](ctx, job, rules.Step, name, false, func(s *stepCalls) ([]byte, error) {
		if work == nil {
			return nil, s.guard.reject("the function of the step %q is nil", name)
		}
		return s.step(ctx, name, func(ctx context.Context) (string, error) {
			if err := checkType[R](job.lease.client, subject{asStep, name}); err != nil {
				return "", s.guard.reject("cannot encode the value of the step %q: %w", name, err)
			}
			value, err := work(ctx)
			if err != nil {
				return "", err
			}
			stored, err := encodeResult(job.lease.codec(), subject{asStep, name}, value)
			if err != nil {
				return "", s.guard.reject("cannot encode the value of the step %q: %w", name, err)
			}
			return stored, nil
		})
	})
}

// Sleep returns [ErrSuspended] until the time has passed, or a signal with this name has come. The
// job then runs again. The context limits only the call, and not the sleep.
func (d *Delivery) Sleep(ctx context.Context, name string, duration time.Duration) error {
	return d.callSteps(ctx, rules.Wait, []string{name}, func(s *stepCalls) error {
		if err := s.checkUnit(name, duration); err != nil {
			return err
		}
		return s.wait(ctx, rules.Wait, "SLEEP", name, millis(max(duration, 0)))
	})
}

// WaitFor returns the value of a signal, or [ErrSuspended] until one has come. After the timeout,
// counted from the first call, it returns [ErrWaitTimeout]. With 0, it waits for ever, and a
// negative timeout is over at once. The context limits only the call, and not the wait.
func WaitFor[R any](ctx context.Context, job *Delivery, name string, timeout time.Duration) (R, error) {
	return valueOf[R](ctx, job, rules.Wait, name, false, func(s *stepCalls) ([]byte, error) {
		if err := s.checkUnit(name, timeout); err != nil {
			return nil, err
		}
		err := s.wait(ctx, rules.Wait, with([]string{"SIGNAL", name}, timeout != 0, "TIMEOUT", millis(max(timeout, 0)))...)
		if found := s.store.entry("signal", name); err != nil || found.State != "timeout" && string(found.Value) != timedOut {
			return found.Value, err
		}
		s.store.noteFailure(name, "the signal has not come in time")
		note := ""
		if s.store.has(rules.Step, name) {
			note = storedNote
		}
		return nil, rejection(fmt.Errorf("%w: %q%s", ErrWaitTimeout, name, note))
	})
}

// checkUnit fails the delivery, so that a handler cannot take the error for the end of its wait.
func (s *stepCalls) checkUnit(name string, d time.Duration) error {
	if err := checkUnit("its time", d); err != nil {
		return s.guard.fail("cannot wait for %q: %w", name, err)
	}
	return nil
}

// Spawn publishes a child of a job, once. By default, it has the tenant of its parent. It can have
// no Name, ID, Unique or Key. With several shards, both topics need one {tag}.
//
// If ctx ends while the request is on its way, the error also matches [ErrInDoubt]. Another Spawn with
// this name is safe.
func (t *Task[T, R]) Spawn(ctx context.Context, parent *Delivery, name string, body T, options *PublishOptions) (*Child[R], error) {
	children, err := t.spawn(ctx, parent, []string{name}, []T{body}, orZero(options))
	if err != nil {
		return nil, err
	}
	return children[0], nil
}

// SpawnMany is like [Task.Spawn] for each body, but needs few commits. With the name "photo", the
// children are "photo 0", "photo 1" and so on.
//
// A later delivery may pass the bodies in another order, or more or fewer: each gets the child with its body. If no
// body has such a child, they go by position. If only some bodies were replaced, the delivery fails.
//
// If a name or a body is wrong, or the children exceed a limit of their parent, none is published. After
// another error, some may be, and the next delivery publishes the others. Their hooks run at the same time.
func (t *Task[T, R]) SpawnMany(ctx context.Context, parent *Delivery, name string, bodies []T, options *PublishOptions) (Children[R], error) {
	var names []string
	// A join of no child only loads the entries.
	err := parent.callSteps(ctx, rules.Join, nil, func(s *stepCalls) (err error) {
		names, err = s.nameChildren(name, len(bodies), func(at int) (string, error) {
			return encodeBody(t.codec(), subject{use: asBody}, bodies[at])
		})
		return err
	})
	if err != nil {
		return nil, err
	}
	return t.spawn(ctx, parent, names, bodies, orZero(options))
}

func (t *Task[T, R]) spawn(ctx context.Context, parent *Delivery, names []string, bodies []T, o PublishOptions) (children Children[R], err error) {
	err = parent.callSteps(ctx, rules.Spawn, names, func(s *stepCalls) error {
		o = t.withResult(o)
		o.Tenant = cmp.Or(o.Tenant, parent.Tenant)
		err := s.spawn(ctx, t.client, t.task, o.TTL != 0, names, func(at int) (outgoing, error) {
			if o.Name != "" {
				return outgoing{}, s.guard.reject("the child %q has the option Name; leave it out, because Spawn publishes a child once", names[at])
			}
			if o.Unique != "" && t.task != nil {
				return outgoing{}, invalid("the child %q has the option Unique; leave it out, or use SubmitTx for a job that is not a child", names[at])
			}
			message, err := t.outgoing(bodies[at], o)
			if err != nil {
				return message, err
			}
			message.headers[identityHeader] = parent.lease.childIdentity(names[at])
			return message, nil
		})
		if err == nil {
			children = make(Children[R], len(names))
			for at, name := range names {
				children[at] = &Child[R]{parent, name, s.store.entry("child", name).ID, t.task != nil}
			}
		}
		return err
	})
	return children, err
}

// Child is a job that [Task.Spawn] has published.
type Child[R any] struct {
	parent   *Delivery
	name     string
	id       int64
	isOfTask bool
}

// Children are the jobs that [Task.SpawnMany] has published, in the order of their bodies.
// [Delivery.Join] takes them as one argument.
type Children[R any] []*Child[R]

// Spawned is a [*Child] or [Children] with any type of result.
type Spawned interface {
	// appendNames appends "" for a child that is nil.
	appendNames(names []string) []string
}

func (c *Child[R]) appendNames(names []string) []string { return append(names, orZero(c).name) }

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
	return valueOf[R](ctx, c.parent, rules.Join, c.name, c.isOfTask, func(s *stepCalls) ([]byte, error) {
		return s.result(ctx, c.name)
	})
}

// Join returns [ErrSuspended] until each child has succeeded or failed. The context limits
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
	return d.callSteps(ctx, rules.Join, names, func(s *stepCalls) error {
		if slices.Contains(names, "") {
			return errNoChild
		}
		return s.join(ctx, names)
	})
}

func decodeEntry[R any](job *Delivery, name string, stored []byte, isOfTask bool) (R, error) {
	value, err := decodeResult[R](codec{isTask: isOfTask || job.lease.task != nil}, bytes.Clone(stored))
	return value, unreadableEntry(job, name, err)
}

// unreadableEntry ends the delivery if a value does not fit its type. If the handler could catch that
// error, it would undo work that a newer worker can go on with.
func unreadableEntry(job *Delivery, name string, err error) error {
	if err == nil {
		return nil
	}
	return job.guard.fail("cannot read the value of %q: %w", name, err)
}

// valueOf makes a call. With isOfTask, its value is that of a task even if the job is none.
func valueOf[R any](
	ctx context.Context, job *Delivery, kind rules.CallKind, name string, isOfTask bool, read func(*stepCalls) ([]byte, error),
) (value R, err error) {
	err = job.callSteps(ctx, kind, []string{name}, func(s *stepCalls) error {
		stored, err := read(s)
		if err == nil && stored != nil {
			value, err = decodeEntry[R](job, name, stored, isOfTask)
		}
		return err
	})
	return value, err
}

// Signal gives a value to the job's [WaitFor] with this name, or ends such a [Delivery.Sleep], also in
// advance. It returns false if the name has a value already or its time is over, and [ErrNotFound] if
// the job is done or gone.
func (h *Handle[R]) Signal(ctx context.Context, name string, value any) (bool, error) {
	stored, err := encodeSignal(name, value)
	if err != nil {
		return false, err
	}
	return h.signal(ctx, name, stored)
}

// TimeOut is like [Handle.Signal], but the [WaitFor] returns [ErrWaitTimeout]. So a test need not wait.
func (h *Handle[R]) TimeOut(ctx context.Context, name string) (bool, error) {
	return h.signal(ctx, name, timedOut)
}

func (h *Handle[R]) signal(ctx context.Context, args ...string) (bool, error) {
	reply, err := h.client.send(ctx, write(append([]string{"QSIGNAL", h.topic, decimal(h.id)}, args...)...))
	if err == nil && reply == nil {
		guess := "is done, was removed, has expired or is unknown"
		if args[len(args)-1] == "INBOX" {
			guess += ", or has closed its inbox"
		}
		err = h.gone(ctx, guess, "")
	}
	return asBool(reply, err)
}

// Signal is like [Handle.Signal]. Its reply is 1, 0 if it is too late, or nil if the job is gone.
func (tx *Tx) Signal(topic string, id int64, name string, value any) {
	if stored, err := encodeSignal(name, value); err != nil {
		tx.fail(err)
	} else {
		tx.add("QSIGNAL", topic, decimal(id), name, stored)
	}
}
