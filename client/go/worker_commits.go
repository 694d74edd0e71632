package quorate

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quorate/quorate/client/go/internal/rules"
	"github.com/quorate/quorate/client/go/internal/wire"
)

// Above this size, the key with the result of a child is only a copy, which a full node drops. As
// ordinary keys, the results of a backlog would fill the node.
const childKeyBytesMax = 1 << 10

var errCommitInDoubt = fmt.Errorf("%w: the reply to the commit of the job was lost", ErrInDoubt)

// A committer sends the commits of jobs and the requests of steps, and repeats them if there is no room.
type committer struct {
	client           *Client
	stopping         <-chan struct{}
	resultsInHistory bool
	hasBatches       bool
	batches          commitBatches
	needsKeys        atomic.Bool // The history of the topic has refused to keep a result.
	mu               sync.Mutex
	room             rules.RoomWait
}

// commit needs no session, because the ACK aborts a repetition. The ACK also makes it strict.
// The lease is renewed meanwhile. If the job keeps its slot, pending is nil.
func (c *committer) commit(l *jobLease, tx *Tx, result string, expiresProgress bool, pending *pendingResult) error {
	var setCopy []string
	further := [][]string{c.ackWith(l, result)}
	isOnlyInEvent := l.fitsEvent(len(result)) && !c.needsKeys.Load()
	if result != "" && (!c.resultsInHistory || l.hasResult()) {
		if c.client.target.database != 0 || tx.length() > 0 { // The handler may have added a SELECT.
			further = append(further, []string{"SELECT", "0"})
		}
		lifetime := decimal(l.keyLifetimeMs(len(result)))
		set := []string{"SET", l.key("result"), result, "NX", "PX", lifetime}
		switch {
		case isOnlyInEvent:
			further[0] = append(further[0], "ATLEAST", lifetime)
		case len(result) <= childKeyBytesMax || !l.isChild():
			further = append(further, set)
		default:
			setCopy = l.boundToJob(set...)
		}
		// This also serves stored data: libraries up to 0.5.0 gave the progress of a waiting job 400 days.
		if expiresProgress {
			further = append(further, []string{"PEXPIRE", l.key("progress"), decimal(l.keyLifetimeMs(0))})
		}
	}
	r, err := tx.job.commitRequest(context.Background(), further...)
	if err != nil {
		return err
	}
	defer checkDuringWrite(context.Background(), tx.topicsToCheck()...)()
	if pending != nil {
		r.onQueued = pending.freeSlot
	}
	mayShare := c.hasBatches && tx.length() == 0 && setCopy == nil && len(result) <= batchedResultBytesMax
	exec := func(ctx context.Context, r *request) (_ any, err error) {
		var replies []any
		if mayShare {
			mayShare = false // A repetition goes alone.
			replies, err = c.batches.exec(ctx, c.client, r, len(further))
		} else {
			replies, err = c.withCopy(ctx, r, setCopy)
		}
		if pending != nil && lacksRoom(err) {
			pending.noteRefusal()
		}
		return replies, err
	}
	_, err = c.untilRoom(context.Background(), l, r, l.ctx.Err, exec)
	switch cause, command := causeOf(err); {
	case l.rejectionForShards(err) != nil:
		return l.rejectionForShards(err)
	case err == ErrConflict:
		return outcome(rules.Returned, err)
	case isOnlyInEvent && cause == CauseResultNotKept:
		c.needsKeys.Store(true)
		return c.commit(l, tx, result, expiresProgress, pending)
	// A worker that reports no progress needs no right to that key.
	case expiresProgress && codeOf(err) == "NOPERM":
		return c.commit(l, tx, result, false, pending)
	// The handler's own commands may answer another message, so only a refusal of the ACK counts.
	case cause == CauseDeliveryEnded && command > tx.commandCount():
		if r.mayHaveRun {
			return c.findOutcome(l)
		}
		return notCommitted(errDeliveryEnded)
	case errors.Is(err, ErrTooLarge):
		return rejection(fmt.Errorf("the commit of the job is too large: %w", err))
	case lacksRoom(err) && l.ctx.Err() != nil:
		return notCommitted(context.Cause(l.ctx))
	case lacksRoom(err):
		return withoutRoom(err)
	case isTransient(err), err == ErrClosed:
		if r.mayHaveRun {
			err = fmt.Errorf("%w: %s", errCommitInDoubt, detail(err))
		}
		return &rules.Outcome{Kind: rules.Postponed, Err: err, Delay: time.Second, Warning: "a job may run again"}
	}
	return err
}

// findOutcome follows a commit whose reply was lost, and whose delivery has ended. It returns nil only
// if the history shows that this delivery has committed.
func (c *committer) findOutcome(l *jobLease) error {
	unknown := &rules.Outcome{Kind: rules.Lost, Err: errCommitInDoubt, Warning: "the outcome of a job is unknown"}
	if l.isDeadLetter() {
		return unknown
	}
	ctx, id := context.Background(), decimal(l.row.Int("first_id"))
	job, err := c.client.send(ctx, read("QGET", l.topic, id, "MAXBODY", "0"))
	if err != nil {
		return unknown
	}
	for _, row := range wire.As[[]any](wire.As[wire.Map](job).Get("groups")) {
		if wire.As[wire.Map](row).Text("group") == l.groupName() {
			return notCommitted(errDeliveryEnded)
		}
	}
	for event, err := range c.client.events(ctx, l.topic, "JOB", id, "MAXBODY", "0") {
		if err != nil || event.Group != l.groupName() {
			continue
		}
		if event.Outcome == OutcomeDone && event.Attempt == int(l.row.Int("attempt")) {
			return nil
		}
		return notCommitted(errDeliveryEnded)
	}
	return unknown
}

func (c *committer) ackWith(l *jobLease, result string) []string {
	ack := l.command("ACK", l.receipt)
	if result == "" || !l.isChild() && !c.resultsInHistory {
		return ack
	}
	if !l.isChild() { // One byte too many is enough for the event to say that the result was too large.
		result = result[:min(len(result), eventResultBytesMax+1)]
	}
	return with(append(ack, "RESULT", result), c.resultsInHistory, "HISTORY")
}

// withCopy adds the SET for the copy of a result, and commits without it if that may be what the cluster refuses.
func (c *committer) withCopy(ctx context.Context, r *request, set []string) ([]any, error) {
	if set != nil {
		attempt := *r
		attempt.words = slices.Concat(r.words, []string{decimal(len(set))}, set)
		replies, err := c.client.exec(ctx, &attempt)
		r.mayHaveRun = attempt.mayHaveRun
		if !mayRefuseCopy(err) {
			return replies, err
		}
	}
	return c.client.exec(ctx, r)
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

// untilRoom repeats a request of a job while it finds no room, and while ended returns nil.
func (c *committer) untilRoom(
	ctx context.Context, l *jobLease, r *request, ended func() error,
	send func(context.Context, *request) (any, error),
) (any, error) {
	r.lane, r.isCleanup, r.reportsFullDisk = jobLane, true, true
	var refusedSince time.Time
	for refusals := 0; ; refusals++ {
		attempt := *r
		reply, err := send(ctx, &attempt)
		r.mayHaveRun, r.abandoned = attempt.mayHaveRun, attempt.abandoned
		if refusals == 0 {
			// Later attempts must not append to words that an old connection may still read.
			refusedSince, r.words = time.Now(), slices.Clip(r.words)
		} else if err == nil {
			c.mu.Lock()
			c.room.NoteSuccess()
			c.mu.Unlock()
		}
		if err == nil || !lacksRoom(err) || !c.mayWait(err, refusedSince) {
			return reply, err
		}
		select {
		case <-time.After(backoff(refusals)):
		case <-l.ctx.Done():
		case <-ctx.Done():
			return reply, fmt.Errorf("%w: %s", contextError(ctx), detail(err))
		}
		if ended() != nil {
			return reply, err
		}
	}
}

func (c *committer) mayWait(refusal error, since time.Time) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	cause, _ := causeOf(refusal)
	return !isClosed(c.stopping) && c.room.MayWait(string(cause), since, time.Now())
}
