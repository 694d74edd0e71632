package quorate

// The requests of durable steps, and what their errors mean for the delivery.

import (
	"context"
	"errors"
	"fmt"
)

// A lateHandler gets the reply to a request that may have arrived when its context ended.
type lateHandler func(reply any, isKnown bool)

// send needs no session, because the name of an entry makes a repetition harmless.
func (s *steps) send(ctx context.Context, late lateHandler, words ...string) (any, error) {
	reply, err := s.write(ctx, late, read(words...))
	switch {
	case err == nil, isCancellation(ctx, err):
		return reply, err
	case codeOf(err) == "CROSSSLOT":
		return nil, s.reject("a child needs the {tag} of its parent's topic: %w", err)
	case hasCause(err, CauseBadSyntax):
		return nil, s.reject("%w", err)
	}
	return nil, s.job.ending.decide(err)
}

// write ends the delivery after each error but two, which are those of the call: the refusal of a
// command, and the end of the context.
func (s *steps) write(ctx context.Context, late lateHandler, r *request) (any, error) {
	d := s.job
	r.lane, r.isCleanup, r.reportsFullDisk = jobLane, true, true
	if !d.ending.beginRequest() {
		return nil, d.refusal()
	}
	reply, err := untilRoom(ctx, d, r, true, d.refusal, d.worker.client.send)
	if isCancellation(ctx, err) && (r.abandoned != nil || r.mayHaveRun) {
		s.finishLater(r, late)
		return nil, fmt.Errorf("%w: %w", ErrInDoubt, contextError(ctx))
	}
	defer d.ending.endRequest()
	switch {
	case err == nil, isCancellation(ctx, err):
	case mayCommitLater(err, true):
		err = d.ending.decide(d.afterLackOfRoom(err))
	case errors.Is(err, ErrTooLarge):
		err = s.reject("%w", err)
	case isTransient(err), err == ErrClosed:
		err = d.ending.decide(returning(err, nack{keeps: true}))
	}
	return reply, err
}

// finishLater ends a request whose call has returned. The connection limits how long that takes.
func (s *steps) finishLater(r *request, late lateHandler) {
	finished := make(chan struct{})
	if r.words[0] == "QWAIT" {
		s.mu.Lock()
		s.lateWait = finished
		s.mu.Unlock()
	}
	go func() {
		defer s.job.ending.endRequest()
		defer close(finished)
		if reply, isKnown := r.lateReply(); late != nil {
			late(reply, isKnown && r.abandoned != nil)
		}
	}()
}

// suspend ends the delivery because of what the cluster has done, so it counts also after another decision.
func (s *steps) suspend(why string, n nack) error { return s.job.ending.overrule(suspension(why, n)) }

func (s *steps) reject(format string, args ...any) error {
	return s.job.ending.decide(Reject(fmt.Errorf(format, args...)))
}
