package quorate

// The calls of durable steps. steps_run.go has the state behind them.

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/quorate/quorate/client/go/internal/wire"
)

// Step calls a function, and stores its value like a result. Later deliveries only get the value.
//
// Inside the function, [Delivery.Tx] and [Delivery.Lock] belong to the step, which commits exactly
// once. The function itself may run again. Its error fails the delivery, even if the handler ignores
// it. After [Reject], and in the last attempt, Step returns [ErrStepFailed] instead.
//
// Steps, waits and children need feature level 4, and each needs a name of its own. A handler
// returns each of their errors that it does not know, such as [ErrSuspended].
func Step[R any](ctx context.Context, job *Delivery, name string, work func(context.Context) (R, error)) (R, error) {
	return valueOf[R](job, &name, func(s *steps) ([]byte, error) {
		if work == nil {
			return nil, s.reject("the function of the step %q is nil", name)
		}
		return s.step(ctx, name, func(ctx context.Context) (string, error) {
			value, err := work(ctx)
			if err != nil {
				return "", err
			}
			stored, err := encodeResult(value)
			if err != nil {
				return "", s.reject("cannot encode the value of the step %q: %w", name, err)
			}
			return stored, nil
		})
	})
}

// Sleep returns [ErrSuspended] until the time has passed, or a signal with this name has come. The
// job then runs again.
func (d *Delivery) Sleep(_ context.Context, name string, duration time.Duration) error {
	return d.callSteps(&name, false, func(s *steps) error {
		_, err := s.signal(name, "SLEEP", name, millis(max(duration, 0)))
		return err
	})
}

// WaitFor returns the value of a signal, or [ErrSuspended] until one has come. After the timeout,
// counted from the first call, it returns [ErrWaitTimeout]. With 0, it waits for ever.
func WaitFor[R any](_ context.Context, job *Delivery, name string, timeout time.Duration) (R, error) {
	return valueOf[R](job, &name, func(s *steps) ([]byte, error) {
		found, err := s.signal(name, with([]string{"SIGNAL", name}, timeout != 0, "TIMEOUT", millis(max(timeout, 0)))...)
		if err != nil || found.state != "timeout" && string(found.value) != timedOut {
			return found.value, err
		}
		s.noteError(name, "the signal has not come in time")
		return nil, Reject(fmt.Errorf("%w: %q", ErrWaitTimeout, name))
	})
}

// Child is a job that [Task.Spawn] has published.
type Child[R any] struct {
	parent *Delivery
	name   string
	id     int64
}

// Spawned is a [*Child] with any type of result.
type Spawned interface{ childName() string }

func (c *Child[R]) childName() string { return c.name }

// ID names the child for life.
func (c *Child[R]) ID() int64 { return c.id }

// Result returns the value of the child's handler, and waits like [Delivery.Join] if it must. It
// returns [ErrStepFailed] if the child has died or was removed.
func (c *Child[R]) Result(context.Context) (R, error) {
	return valueOf[R](c.parent, nil, func(s *steps) ([]byte, error) { return s.result(c.name) })
}

// Spawn publishes a child of a job, once. By default, it has the tenant of its parent. It can have
// no ID, Unique or Key. With several shards, both topics need one {tag}.
func (t *Task[T, R]) Spawn(ctx context.Context, parent *Delivery, name string, body T, options *PublishOptions) (*Child[R], error) {
	child := &Child[R]{parent: parent, name: name}
	err := parent.callSteps(&name, true, func(s *steps) error {
		if child.id = s.entry("child", name).id; child.id != 0 {
			return nil
		}
		o := orZero(options)
		o.ResultTTL, o.Tenant = cmp.Or(o.ResultTTL, resultTTL), cmp.Or(o.Tenant, parent.Tenant)
		return t.publish(ctx, body, o, func(_ context.Context, words []string) error {
			reply, err := s.send(append(words, "PARENT", parent.Topic, parent.receipt, name)...)
			if child.id = wire.As[int64](reply); err != nil {
				return err
			}
			return s.noteProgress(child.id)
		})
	})
	if err != nil {
		return nil, err
	}
	return child, nil
}

// Join returns [ErrSuspended] until all these children have ended, well or not.
func (d *Delivery) Join(_ context.Context, children ...Spawned) error {
	names := make([]string, len(children))
	for at, child := range children {
		names[at] = child.childName()
	}
	return d.callSteps(nil, false, func(s *steps) error { return s.join(names) })
}

func valueOf[R any](job *Delivery, name *string, read func(*steps) ([]byte, error)) (value R, err error) {
	err = job.callSteps(name, false, func(s *steps) error {
		stored, err := read(s)
		if err == nil && stored != nil {
			value, err = decodeResult[R](stored)
		}
		return err
	})
	return value, err
}

// Signal gives a value to the job's [WaitFor] with this name, or ends such a [Delivery.Sleep], also in
// advance. It returns false if the name has a value already or its time is over, and [ErrNotFound] if
// the job is done or gone. It needs feature level 4.
func (h *Handle[R]) Signal(ctx context.Context, name string, value any) (bool, error) {
	words, err := signalWords(h.topic, h.id, name, value)
	if err != nil {
		return false, err
	}
	return h.signal(ctx, words)
}

// TimeOut is like [Handle.Signal], but the [WaitFor] returns [ErrWaitTimeout]. So a test need not wait.
func (h *Handle[R]) TimeOut(ctx context.Context, name string) (bool, error) {
	return h.signal(ctx, []string{"QSIGNAL", h.topic, decimal(h.id), name, timedOut})
}

func (h *Handle[R]) signal(ctx context.Context, words []string) (bool, error) {
	reply, err := h.client.send(ctx, write(words...))
	if err == nil && reply == nil {
		err = fmt.Errorf("%w: job %d of %q is done, was removed, has expired or is unknown", ErrNotFound, h.id, h.topic)
	}
	return asBool(reply, err)
}

// Signal is like [Handle.Signal]. Its reply is 1, 0 if it is too late, or nil if the job is gone.
func (tx *Tx) Signal(topic string, id int64, name string, value any) {
	if words, err := signalWords(topic, id, name, value); err != nil {
		tx.fail(err)
	} else {
		tx.add(words...)
	}
}

func signalWords(topic string, id int64, name string, value any) ([]string, error) {
	stored, err := encodeResult(value)
	if raw, ok := value.([]byte); ok {
		stored, err = encodeResult(raw)
	}
	return []string{"QSIGNAL", topic, decimal(id), name, stored}, err
}

// removeWithChildren removes each job before its children, so that it does not see them fail.
func (t *Topic[T]) removeWithChildren(ctx context.Context, options RemoveOptions, ids []int64) (int, error) {
	var children []entry
	for _, id := range ids {
		rows, err := call[[]any](ctx, t.client, read("QSTEPS", t.name, decimal(id), "MAXBODY", "0"))
		if err != nil {
			return 0, err
		}
		for _, row := range rows {
			if found := entryOf(row); found.kind == "child" && found.state == "open" {
				children = append(children, found)
			}
		}
	}
	count, err := t.RemoveWith(ctx, &RemoveOptions{ForgetID: options.ForgetID}, ids...)
	for _, child := range children {
		if err == nil {
			_, err = NewTopic[[]byte](t.client, child.topic).RemoveWith(ctx, &RemoveOptions{Children: true}, child.id)
		}
	}
	return count, err
}
