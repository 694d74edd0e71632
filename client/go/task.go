package quorate

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"time"
)

// All callers of a client together check this often whether their jobs have failed, and ten times
// less while replies are slow. Otherwise the checks would crowd out the workers.
const checkEvery = time.Second / 200

// Task is a [Topic] whose jobs have results of the type R. Results are encoded like bodies.
type Task[T, R any] struct{ Topic[T] }

// NewTask returns the task of a topic.
func NewTask[T, R any](client *Client, topic string) *Task[T, R] {
	return &Task[T, R]{Topic[T]{client, topic}}
}

// Submit publishes a job whose result is stored.
func (t *Task[T, R]) Submit(ctx context.Context, body T, options *PublishOptions) (*Handle[R], error) {
	o := orZero(options)
	o.ResultTTL = cmp.Or(o.ResultTTL, resultTTL)
	h := t.Handle(0)
	err := t.publish(ctx, body, o, func(ctx context.Context, words []string) error {
		p, err := t.sendFull(ctx, words, o)
		h.id, h.isDuplicate, h.isDuplicateKnown = p.ID, p.Duplicate, err == nil
		if needsLevel4(err) {
			h.id, err = call[int64](ctx, t.client, write(words...))
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	return h, nil
}

// Handle returns the handle of a job that any process has submitted.
func (t *Task[T, R]) Handle(id int64) *Handle[R] {
	return &Handle[R]{client: t.client, topic: t.name, id: id}
}

// Handle follows one job. [Topic.Remove] cancels it.
type Handle[R any] struct {
	client *Client
	topic  string
	id     int64

	isDuplicate, isDuplicateKnown bool
}

// ID names the job for life.
func (h *Handle[R]) ID() int64 { return h.id }

// Duplicate reports whether [Task.Submit] has stored nothing, because of the option ID or Unique.
// The handle then follows the earlier job, which may be done or removed. This is not known with
// these options below feature level 4, nor for a handle from [Task.Handle].
func (h *Handle[R]) Duplicate() (isDuplicate, isKnown bool) { return h.isDuplicate, h.isDuplicateKnown }

// Result waits for the value that the handler has returned, also through retries and outages. If
// the context ends, the job goes on.
//
// It returns [ErrJobFailed] for a dead letter, and [ErrNotFound] if the job was removed or its
// result has expired. A result arrives at once, and these errors within about 1 s for each 200
// callers.
func (h *Handle[R]) Result(ctx context.Context) (R, error) {
	c := h.client
	c.resultWaiters.Add(1)
	defer c.resultWaiters.Add(-1)
	var lag time.Duration
	for step := 100 * time.Millisecond; ; step = min(2*step, time.Second) {
		turn := time.Duration(c.resultWaiters.Load()) * checkEvery
		wait, begunAt := max(step, turn, min(30*lag, 10*turn)), time.Now()
		stored, err := h.look(ctx, wait)
		if stored != nil {
			return decodeResult[R](stored)
		}
		if err != nil && !c.outlast(ctx, err, "read a result", h.topic) {
			return *new(R), err
		}
		lag = time.Since(begunAt) - wait
	}
}

// look returns neither a result nor an error while the job may still succeed.
func (h *Handle[R]) look(ctx context.Context, wait time.Duration) ([]byte, error) {
	reply, err := h.client.send(ctx, read("GETV", h.key("result"), "AFTER", "0", "WAIT", millis(wait)).shared().waiting())
	if stored := keyState(reply).Value; err != nil || stored != nil {
		return stored, err
	}
	info, err := h.info(ctx)
	if err != nil || info.State != "" && info.State != JobDead {
		return nil, err
	}
	// The job may have committed between the two reads.
	if stored, err := h.client.value(ctx, read("GET", h.key("result")).shared()); err != ErrNotFound {
		return stored, err
	}
	if info.State == JobDead {
		return nil, fmt.Errorf("%w: %s", ErrJobFailed, cmp.Or(info.Reason, "no reason is stored"))
	}
	return nil, fmt.Errorf("%w: job %d of %q was removed, has expired or is unknown, "+
		"or its result has expired or was never stored", ErrNotFound, h.id, h.topic)
}

// Progress decodes the last value of [Delivery.SetProgress] into a pointer, or returns
// [ErrNotFound].
func (h *Handle[R]) Progress(ctx context.Context, into any) error {
	stored, err := h.client.value(ctx, read("GET", h.key("progress")).shared())
	if err != nil {
		return err
	}
	if err := fromJSON(bytes.TrimPrefix(stored, []byte("json:")), into); err != nil {
		return invalid("%w", err)
	}
	return nil
}

// State returns the state of the job.
func (h *Handle[R]) State(ctx context.Context) (JobState, error) {
	info, err := h.info(ctx)
	if err != nil {
		return "", err
	}
	switch isDone, err := asBool(h.client.send(ctx, read("EXISTS", h.key("result")).shared())); {
	case err != nil:
		return "", err
	case isDone:
		return JobDone, nil
	}
	return cmp.Or(info.State, JobGone), nil
}

func (h *Handle[R]) info(ctx context.Context) (JobInfo, error) {
	reply, err := h.client.send(ctx, read("QGET", h.topic, decimal(h.id), "MAXBODY", "0"))
	return jobInfo(reply), err
}

func (h *Handle[R]) key(kind string) string { return beside(h.topic, kind, decimal(h.id)) }
