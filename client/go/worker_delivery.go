package quorate

// One delivery, from the start of its handler to its answer.

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"runtime"
	"slices"
	"time"

	"github.com/quorate/quorate/client/go/internal/rules"
)

const (
	refusalPause    = 2 * time.Millisecond // Refused calls that begin within this time count as one.
	refusalsMax     = 10                   // After this many, the worker answers without the handler.
	endlessRefusals = 10_000               // No job has more entries, so a longer loop would never end.
)

var errGoexit = errors.New("the handler has called runtime.Goexit")

// newDelivery starts nothing.
func newDelivery(w *workerContext, m message) *Delivery {
	d := &Delivery{
		Topic:    w.topic,
		ID:       m.row.Int("first_id"),
		Attempt:  int(m.row.Int("attempt")),
		Failures: int(m.row.Int("failures")),
		Name:     m.row.Text("name"),
		Key:      m.row.Text("key"),
		Tenant:   m.tenant,
		Age:      fromMillis(m.row.Int("age")),
		Headers:  headersIn(m.row),
		worker:   w,
	}
	d.lease = jobLease{source: w.source, row: m.row, headers: d.Headers, receipt: receiptOf(m.row), task: w.task}
	l := &d.lease
	// A handler that passes its headers on must not give two jobs the same idempotency keys.
	l.identity = d.Headers[identityHeader]
	delete(d.Headers, identityHeader)
	d.ScheduledAt = scheduledTimeIn(d.Headers)
	delete(d.Headers, scheduledHeader)
	if m.row.Int("steps") > 0 && !l.isDeadLetter() {
		d.replay = &replay{joined: map[string]bool{}}
	}
	d.tx.job, d.guard.lease, d.locks.lease, d.progress.lease = d, l, l, l
	if degree := m.row.Int("suspect"); degree > 0 {
		d.suspect = &suspect{job: d, hasLimit: degree == 1}
	}
	if !l.isDeadLetter() {
		d.LastAttempt = int64(d.Failures+1) >= m.row.Int("max_deliver")
	} else if m.row.Get("topic") != nil {
		d.DeadLetter = &DeadLetter{Topic: m.row.Text("topic"), Group: m.row.Text("group"), Reason: m.row.Text("reason")}
	}
	return d
}

func (d *Delivery) start(m message, now time.Time) {
	w, l := d.worker, &d.lease
	_, d.wasWoken = w.woken.LoadAndDelete(d.ID)
	// Leases stand still in an election, and the cluster checks each commit. So a short lease is trusted longer.
	l.lease = lease{client: w.client, ttl: w.Lease, trusted: max(w.Lease, patience), renewal: l.extend, lost: ErrJobLost}
	l.ctx, l.cancel = context.WithCancelCause(context.WithValue(w.values, jobKey{}, d))
	l.keep(m.fetch.arrivedAt, now.Add(l.trusted))
	if connection := m.fetch.conn.ctx; !w.Detached {
		d.stopWatching = context.AfterFunc(connection, func() { l.lose(context.Cause(connection).Error()) })
	}
	if w.TimeLimit > 0 {
		d.limit.start(w.TimeLimit, func() {
			err := fmt.Errorf("the job has reached its time limit of %v", w.TimeLimit)
			d.giveUp(handlerEnd{err: err, loss: fmt.Errorf("%w: %w: %w", ErrJobLost, err, context.DeadlineExceeded)})
		})
	}
	if d.suspect != nil {
		d.limit.pause()
	}
	w.client.handlers.start(func() { d.runHandler(m.body()) })
}

// handlerEnd says how a handler has ended, or why the worker gives it up.
type handlerEnd struct {
	result string // To store, or "".
	err    error
	loss   error // If the handler still runs: the cause for its context.
	loops  bool  // The handler ignores the errors of its calls, so admit will end its goroutine.
}

func (d *Delivery) runHandler(body []byte) {
	w, end := d.worker, handlerEnd{err: errGoexit}
	defer func() {
		if cause := recover(); cause != nil {
			end.err = panicError(cause)
		}
		if d.hasReturned.Store(true); w.requests.enter() {
			defer w.requests.leave()
			d.answer(end)
		}
	}()
	if d.suspect != nil {
		d.suspect.getAlone(w.stopping)
		if isClosed(w.stopping) || d.lease.ctx.Err() != nil {
			end.err = outcome(rules.Returned, errors.New("the job has not started"))
			return
		}
		d.limit.resume()
	}
	var result string
	err := aroundHandle(d.lease.ctx, w.client.options.Hooks, d, func(ctx context.Context) (err error) {
		d.lease.fromHooks.Store(&ctx)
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
	if errors.Is(err, ErrSuspended) && errors.Is(d.guard.checkOpen(), ErrSuspended) {
		return "", nil // Hooks must not take a wait for a failure.
	}
	return result, err
}

// giveUp answers for a handler that still runs.
func (d *Delivery) giveUp(end handlerEnd) { d.worker.requests.start(func() { d.answer(end) }) }

func (d *Delivery) giveUpAfterGrace() {
	loss := fmt.Errorf("%w: its worker has stopped", ErrJobLost)
	d.giveUp(handlerEnd{err: outcome(rules.Returned, loss), loss: loss})
}

// answer is the only function that chooses the outcome of a delivery. Only its first call does so.
func (d *Delivery) answer(end handlerEnd) {
	isGivenUp := end.loss != nil
	isFirst, unfinished := d.guard.close()
	if !isFirst {
		if !isGivenUp {
			d.worker.report(slotEvent{job: d})
		}
		return
	}
	d.limit.pause()
	loss := context.Cause(d.lease.ctx)
	if isGivenUp {
		d.lease.end(end.loss)
	}
	d.guard.requests.Wait() // Their replies can overrule the decision.
	decision, _ := d.guard.state()
	isSuspended := errors.Is(decision.First, ErrSuspended)
	hasCause := end.err != nil && !isGivenUp && !isSuspended
	err := cmp.Or(decision.Standing(hasCause), ownError(end.err), unfinished)

	o := rules.Outcome{Kind: rules.Done}
	switch {
	case isSuspended, decision.Overruling != nil:
	case loss != nil: // The handler may have returned nil because it was told to stop.
		err = notCommitted(loss)
	case isGivenUp && decision.First == nil:
		d.report(end.loss)
	case err == nil:
		d.hasSucceeded.Store(true)
		if end.result != "" || d.tx.length() != 0 || d.needsReplyToAck() {
			o.Kind = rules.Committed
			pending := d.tryCommitWithoutSlot(end.result)
			if pending != nil {
				defer pending.end()
			}
			err = d.worker.committer.commit(&d.lease, &d.tx, end.result, end.result != "" && d.progress.mayExist(), pending)
		}
	}
	if d.report(err); err != nil {
		o = d.outcomeOf(err)
	}
	if o.Kind == rules.Waiting {
		d.checkUnsent(o.Err)
	}
	d.finish(o)
	if o.Kind == rules.Waiting && !isSuspended && loss == nil && !isGivenUp {
		d.wake(cmp.Or(decision.First, end.err, unfinished))
	}
	d.worker.report(slotEvent{job: d, isOver: true, needsAck: o.Kind == rules.Done, isOverrun: isGivenUp && !end.loops})
}

// needsReplyToAck reports whether the job cannot share an ACK that is sent after its end.
func (d *Delivery) needsReplyToAck() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.suspect != nil || len(d.listeners) > 0
}

// tryCommitWithoutSlot returns nil unless the job has a mere result. The next job could depend on other
// writes, or on locks. A job that a crash of the next job could kill keeps its slot too.
func (d *Delivery) tryCommitWithoutSlot(result string) *pendingResult {
	w := d.worker
	if d.suspect != nil || d.tx.length() != 0 || len(d.locks.held()) > 0 || d.lease.isAtRiskInCrash() {
		return nil
	}
	sizeBytes := len(result) + len(message{row: d.lease.row}.body())
	return w.pending.tryStart(sizeBytes, func() { w.report(slotEvent{job: d, isPending: true}) })
}

// finish logs the outcome, sends its NACK, and releases what the delivery holds.
func (d *Delivery) finish(o rules.Outcome) {
	l := &d.lease
	if d.steps.Load() != nil && (o.Err == nil || o.IsFailure()) {
		d.worker.entryCache.take(jobRef{l.topic, l.presentID()})
	}
	if d.worker.onOutcome != nil {
		d.worker.onOutcome(d, o)
	}
	if d.isError(o) {
		l.log().ErrorContext(l.logContext(), "quorate: a job has failed", d.failureFields(o)...)
	} else if o.IsFailure() {
		l.log().WarnContext(l.logContext(), "quorate: a job has failed", d.failureFields(o)...)
	} else if o.Warning != "" {
		l.log().WarnContext(l.logContext(), "quorate: "+o.Warning, "error", o.Err)
	}
	// A NACK clears the crashes of a job that is alone. That is right only if its handler has come to an end.
	d.suspect.endDeclaration(o.IsInterruption())
	if nack := rules.NackFor(o, d.Attempt, o.IsFailure() && l.isAmongDeadLetters(), rand.Float64()); nack != nil {
		if err := l.client.nack(l.source, l.row, *nack); err != nil {
			l.log().WarnContext(l.logContext(), "quorate: cannot return a job, so it waits until its lease expires", "error", err)
		}
	}
	l.end(nil)
	if d.stopWatching != nil {
		d.stopWatching()
	}
	d.locks.release()
}

// wake lets a job run again whose QWAIT was on its way when the handler chose another end. That wait
// may never end, as in a race with a sleep.
func (d *Delivery) wake(chosen error) {
	d.worker.woken.Store(d.ID, nil)
	_, err := d.worker.client.send(context.Background(), cleanup("QRETRY", d.Topic, decimal(d.ID)))
	if err != nil {
		d.lease.log().WarnContext(d.lease.logContext(), "quorate: a job waits, although its handler has a bug", "error", chosen)
	} else {
		d.lease.log().WarnContext(d.lease.logContext(), "quorate: a job will run again, because its handler kept running while a wait started", "error", chosen)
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

// callListener uses another goroutine. Otherwise a runtime.Goexit, as in t.Fatal, would leave the job
// without an answer, and its slot taken for ever.
func (d *Delivery) callListener(listener func(error), err error) {
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		hasReturned := false
		defer func() {
			if cause := recover(); cause != nil {
				d.lease.log().ErrorContext(d.lease.logContext(), "quorate: an OnOutcome callback panicked", "panic", cause)
			} else if !hasReturned {
				d.lease.log().ErrorContext(d.lease.logContext(), "quorate: an OnOutcome callback called runtime.Goexit")
			}
		}()
		listener(err)
		hasReturned = true
	}()
	<-ended
}

// forgetFailures does what the cluster does when a job stores an entry.
func (d *Delivery) forgetFailures() {
	d.mu.Lock()
	defer d.mu.Unlock()
	// Only a change is written, because other goroutines of the handler may read these fields.
	if d.Failures != 0 {
		d.Failures, d.LastAttempt = 0, d.lease.row.Int("max_deliver") <= 1
	}
}

// admit is like checkOpen, for a call that begins. It also stops a loop that ignores these errors, which
// would keep a slot of the worker, and a processor, for ever.
func (d *Delivery) admit() error {
	err := d.guard.checkOpen()
	if err == nil {
		return nil
	}
	_ = d.checkNotLate("a call")
	if d.refusals.Load() < refusalsMax {
		isFirst := d.isRefusing.CompareAndSwap(false, true)
		if time.Sleep(refusalPause); !isFirst {
			return err
		}
		defer d.isRefusing.Store(false)
	}
	switch count := d.refusals.Add(1); {
	case count == refusalsMax:
		d.lease.log().ErrorContext(d.lease.logContext(), "quorate: the handler of a job is still running after its delivery has ended; "+
			"a loop probably catches every error. Return ErrSuspended and the errors of steps")
		d.giveUp(handlerEnd{err: err, loss: fmt.Errorf("%w: %w", ErrJobLost, contextCause{err}), loops: true})
	case count >= endlessRefusals:
		runtime.Goexit() // Deferred functions run. A panic could be recovered, or could end the process.
	}
	runtime.Gosched()
	return err
}
