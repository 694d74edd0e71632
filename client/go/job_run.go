package quorate

// One delivery, from the start of its handler to its answer.

import (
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

const (
	backoffMax     = 5 * time.Minute
	delayMax       = 400 * 24 * time.Hour
	level3DelayMax = 30 * 24 * time.Hour
	reasonBytesMax = 4096
)

var errGoexit = errors.New("the handler has called runtime.Goexit")

// begin starts the handler of a message.
func (w *worker) begin(m message) *Delivery {
	d := &Delivery{
		Topic:        w.topic,
		ID:           m.row.Int("first_id"),
		Attempt:      int(m.row.Int("attempt")),
		Failures:     int(m.row.Int("failures")),
		Key:          m.row.Text("key"),
		Age:          fromMillis(m.row.Int("age")),
		Headers:      headersIn(m.row),
		worker:       w,
		tx:           Tx{isOfJob: true},
		receipt:      receiptOf(m.row),
		isDeadLetter: m.row.Get("max_deliver") == nil,
		expiry:       expiryOf(m.row, m.receivedAt),
		begunAt:      time.Now(),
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
	if loss := context.Cause(d.lease.ctx); loss != nil {
		// The handler may have returned nil because it was told to stop.
		d.log().Warn("quorate: a job is not committed", "error", loss)
		d.postpone(0)
		return false
	}
	if err == nil && result == "" && d.tx.length() == 0 {
		return true
	}
	if err == nil {
		if err = d.commit(result); err == nil {
			return false
		}
		reason = err.Error()
	}
	d.fail(err, reason)
	return false
}

// commit needs no session, because the ACK aborts a repetition. The lease is renewed meanwhile.
func (d *Delivery) commit(result string) error {
	c := d.worker.client
	further := [][]string{d.worker.command("ACK", d.receipt)}
	if result != "" {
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
	replies, err := d.execUntilRoom(r)
	switch {
	case err == ErrConflict:
		return Postpone(0)
	case isStale(err, "ACK"):
		if !r.mayHaveRun {
			d.log().Warn("quorate: a job is not committed: it was removed, or its lease has ended")
		}
		return nil
	case errors.Is(err, ErrTooLarge) && result != "" && codeOfFailedCommand(err) == "":
		return Reject(fmt.Errorf("the result and the job's transaction are too large: %w", err))
	case d.worker.mayCommitLater(err):
		d.returnForLackOfRoom(err)
		return nil
	case isTransient(err), err == ErrClosed:
		d.log().Warn("quorate: a job may run again", "error", err)
		return Postpone(time.Second)
	}
	for _, reply := range replies {
		if failure, ok := reply.(error); ok {
			d.log().Error("quorate: a job is committed, but one of its commands has failed; "+
				"set Options.Strict, so that such a job fails and commits nothing", "error", failure)
		}
	}
	return err
}

func (d *Delivery) execUntilRoom(r *request) ([]any, error) {
	w := d.worker
	var refusedSince time.Time
	for refusals := 0; ; refusals++ {
		attempt := *r
		replies, err := w.client.execForProgram(context.Background(), &attempt)
		r.mayHaveRun = attempt.mayHaveRun
		if refusals == 0 {
			// Later attempts must not append to words that an old connection may still read.
			refusedSince, r.words = time.Now(), slices.Clip(r.words)
		} else if err == nil {
			w.room.noteSuccess()
		}
		if err == nil || !w.mayCommitLater(err) || isClosed(w.stopping) ||
			!w.room.mayWait(err, refusedSince) || !sleep(d.lease.ctx, backoff(refusals)) {
			return replies, err
		}
	}
}

func (w *worker) mayCommitLater(err error) bool {
	// After a failover, the next node may not know the new level yet.
	return errors.Is(err, ErrFull) || isFullDisk(err) || w.client.options.Strict && needsLevel4(err)
}

func (d *Delivery) returnForLackOfRoom(err error) {
	d.log().Warn("quorate: a job will run again", "error", err)
	d.postpone(doubledDelay(d.Attempt-1), "REASON", detail(err))
}

func (d *Delivery) fail(err error, reason string) {
	var v *verdict
	errors.As(err, &v)
	if v != nil && v.postpones {
		d.postpone(min(max(v.delay, 0), delayMax))
		return
	}
	if v == nil && d.worker.client.open.Err() != nil {
		d.postpone(0) // Close has ended the calls of the handler.
		return
	}
	if refusal := d.lockRefusal.Load(); v == nil && refusal != nil && errors.Is(err, *refusal) {
		d.returnForLackOfRoom(*refusal)
		return
	}
	if v == nil && d.comesFromLocks(err) {
		d.log().Warn("quorate: a job will run again", "error", err)
		d.postpone(jitter(time.Second))
		return
	}
	d.log().ErrorContext(d.lease.ctx, "quorate: a job has failed", "error", err)
	if reason = strings.ToValidUTF8(reason[:min(len(reason), reasonBytesMax)], "?"); reason == "" {
		reason = fmt.Sprintf("%T", err)
	}
	switch {
	case v != nil && !v.isDead:
		d.retry(min(max(v.delay, 0), delayMax), reason)
	case v != nil && !d.isDeadLetter && wire.TopicName(d.Topic) == d.Topic:
		_, _ = d.nack("DEAD", "REASON", reason) // It logs its error.
	default:
		d.retry(d.retryDelay(), reason)
	}
}

// retryDelay returns the backoff of the topic, or else a delay that doubles with each failure.
func (d *Delivery) retryDelay() time.Duration {
	info, _ := call[wire.Map](context.Background(), d.worker.client, cleanup("QINFO", d.Topic))
	if delays := wire.As[[]any](info.Get("backoff")); len(delays) > 0 {
		return fromMillis(wire.As[int64](delays[min(d.Failures, len(delays)-1)]))
	}
	return doubledDelay(d.Failures)
}

func doubledDelay(times int) time.Duration {
	return min(jitter(time.Second<<min(max(times, 0), 10)), backoffMax)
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

// postpone returns the job without a failure.
func (d *Delivery) postpone(delay time.Duration, options ...string) {
	if used, ok := d.nackAfter(delay, append(options, "KEEP")...); ok {
		d.expiry.warn(d.log(), used)
	}
}

// retry reports a failure. The last one makes the job a dead letter, also after its TTL.
func (d *Delivery) retry(delay time.Duration, reason string) {
	if used, ok := d.nackAfter(delay, "REASON", reason); ok && !d.LastAttempt {
		d.expiry.warn(d.log(), used)
	}
}

// nackAfter returns the job with as much of the delay as the cluster accepts.
func (d *Delivery) nackAfter(delay time.Duration, options ...string) (used time.Duration, isReturned bool) {
	isReturned, err := d.nack(append(options, "DELAY", millis(delay))...)
	if delay > level3DelayMax && needsLevel4(err) {
		d.log().Warn("quorate: a job is delayed by only 30 days", "error", err)
		return d.nackAfter(level3DelayMax, options...)
	}
	return delay, isReturned
}

func (d *Delivery) nack(options ...string) (bool, error) {
	isReturned, err := d.worker.client.nack(d.worker.source, d.receipt, options...)
	if err != nil && !needsLevel4(err) {
		d.log().Warn("quorate: cannot return a job, so it waits for the end of its lease", "error", err)
	}
	return isReturned, err
}

func (d *Delivery) release() {
	d.lease.end(nil)
	if d.stopWatching != nil {
		d.stopWatching()
	}
	for _, lock := range d.heldLocks() {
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
			d.lease.end(fmt.Errorf("%w: %w", ErrJobLost, why))
			answer()
			d.release()
			d.worker.report(outcome{job: d, overruns: 1})
		}
	})
}

func (d *Delivery) log() *slog.Logger {
	return d.worker.client.log().With("topic", d.Topic, "job", d.ID, "attempt", d.Attempt)
}
