package quorate

// A handler between the stored body and the stored result.

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"time"
)

// An appHandler is a handler without its type parameters.
type appHandler struct {
	topic   string
	options HandlerOptions
	// newWorker checks the options, which have their defaults, and sends nothing.
	newWorker func(*Client, HandlerOptions, []Schedule) (*workerContext, error)
}

func newHandler[T, R any](
	topic string, on func(*Client) *Task[T, R], handler func(context.Context, *Job[T]) (R, error), options HandlerOptions,
) appHandler {
	return appHandler{topic, options, func(client *Client, o HandlerOptions, schedules []Schedule) (*workerContext, error) {
		t := on(client)
		if handler == nil {
			return nil, invalid("the handler is nil")
		}
		if t.task != nil {
			if err := t.task.checkHandler(o); err != nil {
				return nil, err
			}
			o.ResultsInHistory = t.task.hasHistory
		}
		tickers, err := t.tickers(schedules)
		w := &workerContext{client: client, task: t.task, source: source{topic, o.Group}, HandlerOptions: o, tickers: tickers}
		w.handler = func(ctx context.Context, d *Delivery, body []byte) (string, error) {
			return handleJob(ctx, d, body, handler)
		}
		return w, cmp.Or(o.check(), err)
	}}
}

func (o HandlerOptions) withDefaults(defaults HandlerOptions, slots int) HandlerOptions {
	o.Concurrency = min(cmp.Or(o.Concurrency, slots), slots)
	o.TimeLimit = cmp.Or(o.TimeLimit, defaults.TimeLimit)
	o.Lease = cmp.Or(o.Lease, defaults.Lease, 30*time.Second)
	o.LockWait = cmp.Or(o.LockWait, defaults.LockWait)
	o.Detached = o.Detached || defaults.Detached
	o.ResultsInHistory = o.ResultsInHistory || defaults.ResultsInHistory
	return o
}

func (o HandlerOptions) check() error {
	if o.Concurrency < 0 {
		return invalid("Concurrency is negative")
	}
	return cmp.Or(checkSetting("Lease", o.Lease), checkSetting("TimeLimit", o.TimeLimit), checkSetting("LockWait", o.LockWait))
}

// handleJob returns the result to store, or "".
func handleJob[T, R any](ctx context.Context, d *Delivery, body []byte, handler func(context.Context, *Job[T]) (R, error)) (string, error) {
	w, c := d.worker, d.lease.codec()
	if w.task != nil { // Without its settings, the topic would forget the name of this job too early.
		d.limit.pause()
		err := w.task.compare(ctx, d.lease.row)
		d.limit.resume()
		if err != nil {
			return "", withoutRoom(err)
		}
	}
	job := &Job[T]{Delivery: d}
	if err := decodeBody(c, body, &job.Body); err != nil {
		err = fmt.Errorf("the body is not JSON that fits %T: %w", job.Body, err)
		if w.task != nil || json.Valid(body) {
			return "", err // During a deploy, a newer worker may be able to read it.
		}
		return "", rejection(err)
	}
	wantsResult := d.lease.hasResult() || w.ResultsInHistory && !d.lease.isDeadLetter()
	if wantsResult {
		if err := checkType[R](w.client, subject{use: asResult}); err != nil {
			return "", rejection(fmt.Errorf("cannot encode the result: %w", err))
		}
	}
	result, err := handler(ctx, job)
	if d.replay != nil && d.guard.checkOpen() == nil {
		d.replay.end(ctx, &d.progress)
	}
	if steps := d.steps.Load(); err == nil && steps != nil {
		err = steps.store.storeCaughtChildren(d.lease.ctx)
	}
	if err != nil || !wantsResult {
		return "", err
	}
	stored, err := encodeResult(c, subject{use: asResult}, result)
	if err != nil {
		return "", rejection(fmt.Errorf("cannot encode the result: %w", err))
	}
	// A larger one would commit the child, and still count as failed for its parent.
	if len(stored) > 1<<20 && d.lease.isChild() {
		return "", rejection(fmt.Errorf("the result has %d bytes, but that of a child may have only 1 MiB", len(stored)))
	}
	if len(stored) > eventResultBytesMax && w.ResultsInHistory && w.task == nil {
		w.warnOnce("a result is too large for the history, which keeps up to 65536 bytes", "job", d.ID, "bytes", len(stored))
	}
	return stored, nil
}
