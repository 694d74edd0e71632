package quorate

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/quorate/quorate/client/go/internal/jsonvalue"
	"github.com/quorate/quorate/client/go/internal/wire"
)

const resultWaitMax = 30 * time.Second

// Task is a [Topic] whose jobs have results of the type R. Results are encoded like bodies.
type Task[T, R any] struct{ Topic[T] }

// NewTask returns the task of a topic, without the retention that [DefineTask] sets up.
func NewTask[T, R any](client *Client, topic string) *Task[T, R] {
	return &Task[T, R]{*NewTopic[T](client, topic)}
}

// Submit publishes a job whose result is stored.
func (t *Task[T, R]) Submit(ctx context.Context, body T, options *PublishOptions) (*Handle[R], error) {
	o := t.withResult(orZero(options))
	h := t.Handle(0)
	err := t.publish(ctx, body, o, func(ctx context.Context, words []string) error {
		p, err := t.sendFull(ctx, words, o)
		h.id, h.isDuplicate, h.isDuplicateKnown = p.ID, p.Duplicate, err == nil
		return err
	})
	if err != nil {
		return nil, err
	}
	return h, nil
}

// Handle returns the handle of a job that any process has submitted.
func (t *Task[T, R]) Handle(id int64) *Handle[R] {
	return &Handle[R]{client: t.client, topic: t.name, task: t.task, id: id}
}

// Handle follows and steers one job.
type Handle[R any] struct {
	client *Client
	topic  string
	task   *topicSetup
	id     int64

	isDuplicate, isDuplicateKnown bool
}

// ID names the job for life.
func (h *Handle[R]) ID() int64 { return h.id }

// Duplicate reports whether [Task.Submit] has stored nothing, because of the option Name, ID or Unique.
// The handle then follows the earlier job, which may be done or removed. This is not known for a handle
// from [Task.Handle] or [Task.Find].
func (h *Handle[R]) Duplicate() (isDuplicate, isKnown bool) { return h.isDuplicate, h.isDuplicateKnown }

// Result waits for the value that the handler has returned, also through retries and outages. If
// the context ends, the job goes on. If no result comes in time, check that a worker runs, with
// "quorate show problems".
//
// It returns [ErrJobFailed] for a dead letter, and [ErrNotFound] if the job was removed or its
// result has expired. With a history, its text says which it was, and when.
//
// A handler that has waited here for 10 s lends its slot to the other tasks of its app. For that,
// ctx must come from the handler's context.
func (h *Handle[R]) Result(ctx context.Context) (R, error) {
	if job := jobIn(ctx); job != nil {
		defer job.worker.supply.slots.lendDuringWait(job)()
	}
	for {
		seen, err := h.wait(ctx)
		if err == nil && seen.result == nil && seen.job.State == "" {
			seen.result, err = h.resultInHistory(ctx)
		}
		switch {
		case err != nil && h.client.outlast(ctx, err, "read a result", h.topic):
		case err != nil:
			return *new(R), err
		case seen.result != nil:
			return decodeResult[R](h.codec(), seen.result)
		case seen.job.State == JobDead:
			return *new(R), fmt.Errorf("%w: %s", ErrJobFailed, cmp.Or(seen.job.Reason, "no reason is stored"))
		}
	}
}

// sight is the stored result, or else the job.
type sight struct {
	result []byte
	job    JobInfo
}

func (h *Handle[R]) wait(ctx context.Context) (sight, error) {
	words := append(h.getWithoutBody(), "RESULT", h.key("result"), "WAIT", millis(resultWaitMax))
	reply, err := h.client.send(ctx, read(words...).shared().waiting())
	return sight{wire.As[[]byte](wire.At(reply, 0)), jobInfo(wire.At(reply, 1))}, err
}

// Info is like [Topic.Job].
func (h *Handle[R]) Info(ctx context.Context) (JobInfo, error) { return h.ofTopic().Job(ctx, h.id) }

// Cancel removes the job with its progress and its children, so that no handler can commit them. It returns
// false if the job is done or gone. The options may be nil, and always count as having DeadChildren.
func (h *Handle[R]) Cancel(ctx context.Context, options *RemoveOptions) (bool, error) {
	o := orZero(options)
	o.DeadChildren = true
	count, err := h.ofTopic().RemoveWith(ctx, &o, h.id)
	if count > 0 {
		// The job is removed whatever happens to this key, for which the user may lack the right.
		limited, cancel := context.WithTimeout(ctx, progressWithin)
		defer cancel()
		_, _ = h.client.send(limited, read("DEL", h.key("progress")).shared())
	}
	return count > 0, err
}

// Retry makes a delayed job or a dead letter ready now, and revives its failed children. It returns false
// if nothing runs again.
func (h *Handle[R]) Retry(ctx context.Context) (bool, error) {
	return h.RetryWith(ctx, &RetryOptions{Children: true})
}

// RetryWith is like [Handle.Retry], with options. It also returns true if only children run again.
func (h *Handle[R]) RetryWith(ctx context.Context, options *RetryOptions) (bool, error) {
	count, err := h.ofTopic().RetryWith(ctx, options, h.id)
	return count > 0, err
}

func (h *Handle[R]) codec() codec { return codec{isTask: h.task != nil} }

func (h *Handle[R]) ofTopic() *Topic[[]byte] { return NewTopic[[]byte](h.client, h.topic) }

// Progress decodes the last value of [Delivery.SetProgress] into a pointer, or returns
// [ErrNotFound].
func (h *Handle[R]) Progress(ctx context.Context, into any) error {
	stored, err := h.client.value(ctx, read("GET", h.key("progress")).shared())
	if err != nil {
		return err
	}
	if err := jsonvalue.Decode(bytes.TrimPrefix(stored, []byte("json:")), into); err != nil {
		return invalid("%w", err)
	}
	return nil
}

// State returns the state of the job. It is [JobDone] for as long as the job has a result, or an event
// with [OutcomeDone] in the history.
func (h *Handle[R]) State(ctx context.Context) (JobState, error) {
	info, err := h.info(ctx)
	if err != nil {
		return "", err
	}
	isDone, err := asBool(h.client.send(ctx, read("EXISTS", h.key("result")).shared()))
	if err == nil && !isDone && info.State == "" {
		var event JobEvent
		event, err = h.newestEvent(ctx, "OUTCOME", string(OutcomeDone))
		isDone = event.FirstID != 0
	}
	switch {
	case err != nil:
		return "", err
	case isDone:
		return JobDone, nil
	}
	return cmp.Or(info.State, JobGone), nil
}

func (h *Handle[R]) info(ctx context.Context) (JobInfo, error) {
	reply, err := h.client.send(ctx, read(h.getWithoutBody()...))
	return jobInfo(reply), err
}

func (h *Handle[R]) getWithoutBody() []string {
	return []string{"QGET", h.topic, decimal(h.id), "MAXBODY", "0"}
}

func (h *Handle[R]) key(kind string) string { return beside(h.topic, kind, decimal(h.id)) }
