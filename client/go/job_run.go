package quorate

// One delivery, from the start of its handler to its answer.

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/quorate/quorate/client/go/internal/wire"
)

var errGoexit = errors.New("the handler has called runtime.Goexit")

// begin starts the handler of a message.
func (w *worker) begin(m message) *Delivery {
	d := &Delivery{
		Topic:        w.topic,
		ID:           m.row.Int("first_id"),
		Attempt:      int(m.row.Int("attempt")),
		Failures:     int(m.row.Int("failures")),
		Name:         m.row.Text("name"),
		Key:          m.row.Text("key"),
		Tenant:       m.row.Text("tenant"),
		Age:          fromMillis(m.row.Int("age")),
		Headers:      headersIn(m.row),
		worker:       w,
		receipt:      receiptOf(m.row),
		isDeadLetter: m.row.Get("max_deliver") == nil,
		row:          m.row,
		begunAt:      time.Now(),
	}
	d.tx.job = d
	_, d.wasWoken = w.woken.LoadAndDelete(d.ID)
	if d.isDeadLetter && m.row.Get("topic") != nil {
		d.DeadLetter = &DeadLetter{Topic: m.row.Text("topic"), Group: m.row.Text("group"), Reason: m.row.Text("reason")}
	}
	d.LastAttempt = !d.isDeadLetter && int64(d.Failures+1) >= m.row.Int("max_deliver")
	// The cluster checks each commit. So a short lease may be trusted through an election, in which
	// it stands still.
	d.lease = lease{client: w.client, ttl: w.Lease, trusted: max(w.Lease, patience), renewal: d.renewal, lost: ErrJobLost}
	d.lease.ctx, d.lease.cancel = context.WithCancelCause(context.WithValue(w.values, jobKey{}, d))
	d.lease.keep(m.fetch.arrivedAt, d.begunAt.Add(d.lease.trusted))
	if connection := m.fetch.conn.ctx; !w.Detached {
		d.stopWatching = context.AfterFunc(connection, func() { d.lease.lose(context.Cause(connection).Error()) })
	}
	if w.TimeLimit > 0 {
		d.limit.start(w.TimeLimit, d.overrun)
	}
	w.client.handlers.start(func() { d.run(m.body()) })
	return d
}

// handlerEnd says how a handler has ended, or why the worker gives it up.
type handlerEnd struct {
	result string // To store, or "".
	err    error
	loss   error // If the handler still runs: the cause for its context.
	loops  bool  // It ignores the errors of its calls, so one of these will end it.
}

func (d *Delivery) run(body []byte) {
	w, end := d.worker, handlerEnd{err: errGoexit}
	defer func() {
		if cause := recover(); cause != nil {
			end.err = panicError(cause)
		}
		if d.hasReturned.Store(true); w.answers.enter() {
			defer w.answers.leave()
			d.conclude(end)
		}
	}()
	var result string
	err := aroundHandle(d.lease.ctx, w.client.options.Hooks, d, func(ctx context.Context) (err error) {
		result, err = d.callHandler(ctx, body)
		return err
	})
	checkError(err)
	end = handlerEnd{result: result, err: err}
}

// callHandler is in the stack of the handler's goroutine, where isOnHandlersGoroutine finds it.
//
//go:noinline
func (d *Delivery) callHandler(ctx context.Context, body []byte) (string, error) {
	result, err := d.worker.handler(ctx, d, body)
	if errors.Is(err, ErrSuspended) && errors.Is(d.ending.refusal(), ErrSuspended) {
		return "", nil // For the hooks, it is no failure.
	}
	return result, err
}

// giveUp answers for a handler that still runs.
func (d *Delivery) giveUp(end handlerEnd) { d.worker.answers.start(func() { d.conclude(end) }) }

func (d *Delivery) overrun() {
	err := fmt.Errorf("the job has reached its time limit of %v", d.worker.TimeLimit)
	d.giveUp(handlerEnd{err: err, loss: fmt.Errorf("%w: %w: %w", ErrJobLost, err, context.DeadlineExceeded)})
}

func (d *Delivery) returnAtStop() {
	loss := fmt.Errorf("%w: its worker has stopped", ErrJobLost)
	d.giveUp(handlerEnd{err: returning(loss, nack{keeps: true}), loss: loss})
}

// conclude is the only function that decides how a delivery ends. The answer, the line in the log and
// the error for OnOutcome all follow from that.
func (d *Delivery) conclude(end handlerEnd) {
	isFirst, running, decided := d.ending.close()
	if !isFirst {
		if end.loss == nil {
			d.worker.report(outcome{job: d})
		}
		return
	}
	d.limit.pause()
	loss := context.Cause(d.lease.ctx)
	if end.loss != nil {
		d.lease.end(end.loss)
	}
	waits, fact := d.ending.settle()

	var err error
	switch {
	case errors.Is(decided, ErrSuspended):
		err = decided
	case loss != nil: // The handler may have returned nil because it was told to stop.
		err = notCommitted(loss)
	case yieldsToHandler(decided) && end.err != nil && end.loss == nil:
		err = ownError(end.err)
	case decided != nil:
		err = decided
	case end.err != nil:
		err = ownError(end.err)
	case running == waitCall:
		err = overlapOf(waitCall, waitCall)
	case running != noCall:
		err = invalid("the handler has returned while a step still runs; wait for each goroutine that uses the job")
	}

	needsAck := false
	switch {
	case fact != nil:
		d.answer(fact)
		if waits && !errors.Is(decided, ErrSuspended) && loss == nil && end.loss == nil {
			d.wake(err)
		}
	case err != nil:
		if decided == nil && loss == nil && end.loss != nil {
			d.report(end.loss)
		}
		d.answer(err)
	default:
		d.hasSucceeded.Store(true)
		if needsAck = end.result == "" && d.tx.length() == 0; !needsAck {
			err = d.commit(end.result, end.result != "" && d.mayHaveProgress())
		}
		d.answer(err)
	}
	d.release()
	d.worker.report(outcome{job: d, isOver: true, needsAck: needsAck, isOverrun: end.loss != nil && !end.loops})
}

// answer tells the listeners, the log and the cluster of a job that is done, or that returns.
func (d *Delivery) answer(err error) {
	if d.report(err); err == nil {
		d.forgetEntries()
		return
	}
	v := d.verdictOn(err)
	if !v.nack.keeps {
		d.forgetEntries()
		d.log().ErrorContext(d.lease.ctx, "quorate: a job has failed", "error", err)
		v.nack.reason = reasonOf(err)
	} else if v.warning != "" {
		d.log().Warn("quorate: "+v.warning, "error", err)
	}
	if v.nack.isNeedless {
		return
	}
	d.keepProgress(context.Background())
	if err := d.worker.client.nack(d.worker.source, d.row, v.nack); err != nil {
		d.log().Warn("quorate: cannot return a job, so it waits for the end of its lease", "error", err)
	}
}

// wake lets a job run again whose QWAIT was on its way when the handler chose another end. That wait
// may never end, as in a race with a sleep.
func (d *Delivery) wake(chosen error) {
	d.worker.woken.Store(d.ID, nil)
	_, err := d.worker.client.send(context.Background(), cleanup("QRETRY", d.Topic, decimal(d.ID)))
	if err != nil {
		d.log().Warn("quorate: a job waits, although its handler has a mistake", "error", chosen)
	} else {
		d.log().Warn("quorate: a job will run again, because its handler went on while a wait began", "error", chosen)
	}
}

// The key for a longer result of a child is only a copy, which a full node drops. As ordinary keys,
// those of a backlog would fill the node.
const childKeyBytesMax = 1 << 10

// commit needs no session, because the ACK aborts a repetition. The lease is renewed meanwhile.
func (d *Delivery) commit(result string, expiresProgress bool) error {
	c := d.worker.client
	exec := c.execForProgram
	further := [][]string{d.worker.command("ACK", d.receipt)}
	if result != "" {
		further[0] = with(further[0], d.isChild(), "RESULT", result)
		if c.target.database != 0 || d.tx.length() > 0 { // The handler may have added a SELECT.
			further = append(further, []string{"SELECT", "0"})
		}
		set := []string{"SET", beside(d.Topic, "result", decimal(d.ID)), result, "NX", "PX", lifetimeIn(d.Headers)}
		if len(result) <= childKeyBytesMax || !d.isChild() {
			further = append(further, set)
		} else {
			exec = func(ctx context.Context, r *request) ([]any, error) {
				return c.execWithCopy(ctx, r, d.boundToJob(set...))
			}
		}
		if expiresProgress {
			further = append(further, []string{"PEXPIRE", d.progressKey(), lifetimeIn(d.Headers)})
		}
	}
	r, err := d.tx.request(c, further...)
	if err != nil {
		return err
	}
	r.lane, r.isCleanup, r.reportsFullDisk = jobLane, true, true
	replies, err := untilRoom(context.Background(), d, r, c.options.Strict, d.lease.ctx.Err, exec)
	switch cause, command := causeOf(err); {
	case err == ErrConflict:
		return returning(err, nack{keeps: true})
	// A worker that reports no progress needs no right to that key.
	case expiresProgress && codeOf(err) == "NOPERM":
		return d.commit(result, false)
	// The transaction may also answer another message.
	case cause == CauseDeliveryEnded && command > d.tx.commandCount():
		if r.mayHaveRun {
			return nil
		}
		return notCommitted(fmt.Errorf("%w: it was removed, or its lease has ended", ErrJobLost))
	case errors.Is(err, ErrTooLarge) && result != "":
		return Reject(fmt.Errorf("the result and the job's transaction are too large: %w", err))
	case mayCommitLater(err, c.options.Strict) && d.lease.ctx.Err() != nil:
		return notCommitted(context.Cause(d.lease.ctx))
	case mayCommitLater(err, c.options.Strict):
		return d.afterLackOfRoom(err)
	case isTransient(err), err == ErrClosed:
		return &verdict{error: err, nack: nack{keeps: true}.after(time.Second), warning: "a job may run again"}
	}
	for _, reply := range replies {
		if failure, ok := reply.(error); ok {
			d.log().Error("quorate: a job is committed, but one of its commands has failed; "+
				"set Options.Strict, so that such a job fails and commits nothing", "error", failure)
		}
	}
	return err
}

// execWithCopy commits without the copy of a result if that may be what the cluster refuses.
func (c *Client) execWithCopy(ctx context.Context, r *request, set []string) ([]any, error) {
	if c.level6.mayBeReached() {
		attempt := *r
		attempt.words = slices.Concat(r.words, []string{decimal(len(set))}, set)
		replies, err := c.execForProgram(ctx, &attempt)
		r.mayHaveRun = attempt.mayHaveRun
		if !c.level6.isRefused(err) && !mayRefuseCopy(err) {
			return replies, err
		}
	}
	return c.execForProgram(ctx, r)
}

func mayRefuseCopy(err error) bool {
	if hasCause(err, CauseDeliveryEnded) || hasCause(err, CauseTopicFull) || hasCause(err, CauseTenantFull) {
		return false
	}
	if errors.Is(err, ErrUnavailable) || errors.Is(err, ErrInDoubt) {
		return hasCause(err, CauseDiskFull)
	}
	return codeOf(err) != "" || errors.Is(err, ErrTooLarge)
}

func (d *Delivery) storesResult() bool {
	_, hasHeader := d.Headers[resultHeader]
	return !d.isDeadLetter && (hasHeader || d.isChild())
}

func (d *Delivery) isChild() bool { return wire.As[wire.Map](d.row).Get("parent") != nil }

// report calls the functions of OnOutcome. Only the first outcome counts.
func (d *Delivery) report(err error) {
	d.mu.Lock()
	if !d.hasOutcome {
		d.hasOutcome, d.outcome = true, err
	}
	listeners := d.listeners
	d.listeners, err = nil, d.outcome
	d.mu.Unlock()
	for _, listener := range slices.Backward(listeners) {
		d.callListener(listener, err)
	}
}

func (d *Delivery) callListener(listener func(error), err error) {
	defer func() {
		if cause := recover(); cause != nil {
			d.log().Error("quorate: a function of OnOutcome has panicked", "panic", cause)
		}
	}()
	listener(err)
}

func (d *Delivery) release() {
	d.lease.end(nil)
	d.progress.stopTimer()
	if d.stopWatching != nil {
		d.stopWatching()
	}
	d.releaseLocks()
}

func (d *Delivery) releaseLocks() {
	d.mu.Lock()
	locks := d.locks
	d.locks = nil
	d.mu.Unlock()
	for _, lock := range locks {
		lock.release(context.Background())
	}
}

func (d *Delivery) log() *slog.Logger {
	return d.worker.client.log().With("topic", d.Topic, "job", d.ID, "attempt", d.Attempt)
}
