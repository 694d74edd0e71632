package quorate

// One delivery, from the start of its handler to its answer.

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"runtime/debug"
	"slices"
	"strings"
	"time"

	"github.com/quorate/quorate/client/go/internal/wire"
)

const reasonBytesMax = 4096

var errGoexit = errors.New("the handler has called runtime.Goexit")

// begin starts the handler of a message.
func (w *worker) begin(m message) *Delivery {
	d := &Delivery{
		Topic:        w.topic,
		ID:           m.row.Int("first_id"),
		Attempt:      int(m.row.Int("attempt")),
		Failures:     int(m.row.Int("failures")),
		Key:          m.row.Text("key"),
		Tenant:       m.row.Text("tenant"),
		Age:          fromMillis(m.row.Int("age")),
		Headers:      headersIn(m.row),
		worker:       w,
		tx:           Tx{isOfJob: true},
		receipt:      receiptOf(m.row),
		isDeadLetter: m.row.Get("max_deliver") == nil,
		row:          m.row,
		begunAt:      time.Now(),
	}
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

func (d *Delivery) run(body []byte) {
	w := d.worker
	result, err, reason := "", errGoexit, errGoexit.Error()
	defer func() {
		if cause := recover(); cause != nil {
			err = fmt.Errorf("panic: %v\n%s", cause, debug.Stack())
			reason = err.Error()
		}
		if !w.answers.enter() {
			return
		}
		defer w.answers.leave()
		if d.isDecided.Swap(true) {
			w.report(outcome{overruns: -1})
			return
		}
		d.limit.pause()
		w.report(outcome{job: d, needsAck: d.answer(result, err, reason)})
	}()
	returned := aroundHandle(d.lease.ctx, w.client.options.Hooks, d, func(ctx context.Context) (err error) {
		result, err = w.handler(ctx, d, body)
		if end, _ := d.steps.Load().outcome(); end != nil && errors.Is(err, ErrSuspended) {
			return nil // It is no failure.
		}
		return err
	})
	if err = returned; err != nil {
		// The methods of an error may panic too, for example those of a nil pointer.
		reason = err.Error()
	}
}

// answer returns true if the worker must still acknowledge the job.
func (d *Delivery) answer(result string, err error, reason string) (needsAck bool) {
	defer d.release()
	switch end, isBusy := d.steps.Load().outcome(); {
	case end == errPanicInStep && err != nil: // It has the stack.
	case end != nil:
		err, reason = end, end.Error()
	case isBusy && err == nil:
		err = invalid("the handler has returned while a step still runs")
		reason = err.Error()
	}
	if loss := context.Cause(d.lease.ctx); loss != nil && !errors.Is(err, ErrSuspended) {
		// The handler may have returned nil because it was told to stop.
		d.log().Warn("quorate: a job is not committed", "error", loss)
		d.report(loss)
		d.nack(nack{keeps: true})
		return false
	}
	// In a batch, the ACK could come after the next FETCH, and the job would count against its tenant.
	if err == nil && result == "" && d.tx.length() == 0 && d.Tenant == "" {
		d.report(nil)
		return true
	}
	if err == nil {
		if err = d.commit(result); err == nil {
			d.report(nil)
			return false
		}
		reason = err.Error()
	}
	d.report(err)
	d.fail(err, reason)
	return false
}

// commit needs no session, because the ACK aborts a repetition. The lease is renewed meanwhile.
func (d *Delivery) commit(result string) error {
	c := d.worker.client
	further := [][]string{d.worker.command("ACK", d.receipt)}
	if result != "" {
		further[0] = with(further[0], d.isChild(), "RESULT", result)
		if c.target.database != 0 || d.tx.length() > 0 { // The handler may have added a SELECT.
			further = append(further, []string{"SELECT", "0"})
		}
		key := beside(d.Topic, "result", decimal(d.ID))
		further = append(further, []string{"SET", key, result, "NX", "PX", lifetimeIn(d.Headers)})
	}
	r, err := d.tx.request(further...)
	if err != nil {
		return err
	}
	r.lane, r.isCleanup, r.reportsFullDisk = jobLane, true, true
	replies, err := untilRoom(d, r, c.options.Strict, c.execForProgram)
	switch cause, command := causeOf(err); {
	case err == ErrConflict:
		return returning(err, nack{keeps: true})
	// The transaction may also answer another message.
	case cause == CauseDeliveryEnded && command > d.tx.commandCount():
		if r.mayHaveRun {
			return nil
		}
		err = fmt.Errorf("%w: it was removed, or its lease has ended", ErrJobLost)
		d.log().Warn("quorate: a job is not committed", "error", err)
		return returning(err, nack{keeps: true})
	case errors.Is(err, ErrTooLarge) && result != "":
		return Reject(fmt.Errorf("the result and the job's transaction are too large: %w", err))
	case mayCommitLater(err, c.options.Strict) && d.lease.ctx.Err() != nil:
		err = context.Cause(d.lease.ctx)
		d.log().Warn("quorate: a job is not committed", "error", err)
		return returning(err, nack{keeps: true})
	case mayCommitLater(err, c.options.Strict):
		return returning(err, d.afterLackOfRoom(err))
	case isTransient(err), err == ErrClosed:
		d.log().Warn("quorate: a job may run again", "error", err)
		return returning(err, nack{keeps: true}.after(time.Second))
	}
	for _, reply := range replies {
		if failure, ok := reply.(error); ok {
			d.log().Error("quorate: a job is committed, but one of its commands has failed; "+
				"set Options.Strict, so that such a job fails and commits nothing", "error", failure)
		}
	}
	return err
}

func (d *Delivery) isChild() bool { return wire.As[wire.Map](d.row).Get("parent") != nil }

// untilRoom repeats a request of a job while it finds no room.
func untilRoom[T any](d *Delivery, r *request, needsLevel4 bool, send func(context.Context, *request) (T, error)) (T, error) {
	w := d.worker
	var refusedSince time.Time
	for refusals := 0; ; refusals++ {
		attempt := *r
		replies, err := send(context.Background(), &attempt)
		r.mayHaveRun = attempt.mayHaveRun
		if refusals == 0 {
			// Later attempts must not append to words that an old connection may still read.
			refusedSince, r.words = time.Now(), slices.Clip(r.words)
		} else if err == nil {
			w.room.noteSuccess()
		}
		if err == nil || !mayCommitLater(err, needsLevel4) || isClosed(w.stopping) ||
			!w.room.mayWait(err, refusedSince) || !sleep(d.lease.ctx, backoff(refusals)) {
			return replies, err
		}
	}
}

func mayCommitLater(err error, needsLevel4 bool) bool {
	// After a failover, the next node may not know the new level yet.
	return errors.Is(err, ErrFull) || hasCause(err, CauseDiskFull) || needsLevel4 && hasCause(err, CauseNeedsLevel)
}

func (d *Delivery) afterLackOfRoom(err error) nack {
	d.log().Warn("quorate: a job will run again", "error", err)
	return nack{keeps: true, reason: detail(err)}.after(doubledDelay(d.Attempt - 1))
}

// fail returns a job that is not done.
func (d *Delivery) fail(err error, reason string) {
	n := d.nackFor(err)
	if !n.keeps {
		d.log().ErrorContext(d.lease.ctx, "quorate: a job has failed", "error", err)
		n.reason = reasonOf(err, reason)
	}
	if !n.isNeedless {
		d.nack(n)
	}
}

func reasonOf(err error, text string) string {
	return cmp.Or(strings.ToValidUTF8(text[:min(len(text), reasonBytesMax)], "?"), fmt.Sprintf("%T", err))
}

// nackFor says what an error means for its job. Not each error is a failure.
func (d *Delivery) nackFor(err error) nack {
	n, v := nack{backsOff: true}, new(verdict)
	switch refusal := d.lockRefusal.Load(); {
	case errors.As(err, &v):
		n = v.nack
	case d.worker.client.open.Err() != nil:
		n = nack{keeps: true} // Close has ended the calls of the handler.
	case refusal != nil && errors.Is(err, *refusal):
		n = d.afterLackOfRoom(*refusal)
	case d.comesFromLocks(err):
		d.log().Warn("quorate: a job will run again", "error", err)
		n = nack{keeps: true}.after(jitter(time.Second))
	}
	if n.isDead && (d.isDeadLetter || wire.TopicName(d.Topic) != d.Topic) {
		n = nack{backsOff: true} // A dead letter cannot become one again.
	}
	return n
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

func (d *Delivery) nack(n nack) {
	if err := d.worker.client.nack(d.worker.source, d.row, n); err != nil {
		d.log().Warn("quorate: cannot return a job, so it waits for the end of its lease", "error", err)
	}
}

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

func (d *Delivery) overrun() {
	err := fmt.Errorf("the job has reached its time limit of %v", d.worker.TimeLimit)
	d.takeAway(fmt.Errorf("%w: %w", err, context.DeadlineExceeded), func() { d.fail(err, err.Error()) })
}

// takeAway answers for a handler that still runs.
func (d *Delivery) takeAway(why error, answer func()) {
	d.worker.answers.start(func() {
		if !d.isDecided.Swap(true) {
			d.limit.pause()
			loss := fmt.Errorf("%w: %w", ErrJobLost, why)
			d.lease.end(loss)
			d.report(loss)
			answer()
			d.release()
			d.worker.report(outcome{job: d, overruns: 1})
		}
	})
}

func (d *Delivery) log() *slog.Logger {
	return d.worker.client.log().With("topic", d.Topic, "job", d.ID, "attempt", d.Attempt)
}
