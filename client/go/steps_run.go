package quorate

// The durable steps of one delivery. docs/coding/writing-a-library.md has the rules.

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/quorate/quorate/client/go/internal/wire"
)

const (
	failedPrefix = "error:"
	storedNote   = " (this failure is stored, because the handler made another call after it, so a retry repeats it; " +
		"publish a new job, or rename the call)"
	undoAdvice = "the step has not run, because its context had ended. Give an undo the handler's own context, " +
		"and call context.WithTimeout inside the function of each step"
	// Fewer entries are read so quickly that they need no place in the worker's cache.
	cachedEntriesMin = 16
)

type steps struct {
	job        *Delivery
	preparing  turn // Of calls that overlap, only one loads the entries or stores the failures.
	isLoaded   atomic.Bool
	hadEntries bool // At the start of this delivery.

	mu      sync.Mutex
	entries entryMap      // What this delivery has stored or read. It comes before known.
	known   *knownEntries // It belongs to the worker's cache, so a later delivery may add to it.
	names   map[string]bool
	// The handler has dealt with these if it goes on to a call that is not stored.
	failures []failure
	// It is closed when a wait that its context has ended has its reply.
	lateWait <-chan struct{}
}

type failure struct{ name, reason string }

func newSteps(d *Delivery) *steps {
	count := wire.As[wire.Map](d.row).Int("steps")
	return &steps{job: d, hadEntries: count > 0, entries: entryMap{}, names: make(map[string]bool, count)}
}

func (s *steps) loadOnce(ctx context.Context) error {
	// Without entries, QSTEPS only makes sure that no function runs below feature level 4.
	if s.isLoaded.Load() || !s.hadEntries && (s.job.worker.hasLevel4.Load() || ctx.Err() != nil) {
		return nil
	}
	if err := s.preparing.take(ctx); err != nil {
		return err
	}
	defer s.preparing.give()
	if s.isLoaded.Load() {
		return nil
	}
	load := s.load
	// A delivery has a salt from feature level 5 on, which KNOWN needs.
	if row := wire.As[wire.Map](s.job.row); row.Get("salt") != nil && row.Int("steps") >= cachedEntriesMin {
		load = s.loadWithCache
	}
	if err := load(ctx); err != nil {
		return err
	}
	s.isLoaded.Store(true)
	s.job.worker.hasLevel4.Store(true)
	return nil
}

func (s *steps) load(ctx context.Context) error {
	reply, err := s.listEntries(ctx)
	s.noteRows(reply)
	return err
}

func (s *steps) loadWithCache(ctx context.Context) error {
	cache, id := &s.job.worker.entryCache, s.job.presentID()
	earlier := cmp.Or(cache.take(id), newKnownEntries(id))
	reply, err := s.listEntries(ctx, "KNOWN", earlier.mark)
	if err != nil {
		return err
	}
	known, open := earlier.after(wire.As[wire.Map](reply))
	cache.put(known)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.known = known
	for _, found := range open {
		s.entries.add(found)
	}
	return nil
}

func (s *steps) listEntries(ctx context.Context, options ...string) (any, error) {
	reply, err := s.send(ctx, nil, append([]string{"QSTEPS", s.job.Topic, decimal(s.job.presentID())}, options...)...)
	if err == nil && reply == nil {
		err = s.noteProgress(0)
	}
	return reply, err
}

// presentID differs from ID after the job was a dead letter.
func (d *Delivery) presentID() int64 { return wire.As[wire.Map](d.row).Int("id") }

// forgetEntries frees the place of a job that is done or has failed.
func (d *Delivery) forgetEntries() {
	if d.steps.Load() != nil {
		d.worker.entryCache.take(d.presentID())
	}
}

// prepare comes before a call runs a function, spawns or waits.
func (s *steps) prepare(ctx context.Context) error {
	s.mu.Lock()
	failures, lateWait := s.failures, s.lateWait
	s.mu.Unlock()
	if lateWait != nil {
		await(ctx, lateWait)
	}
	if err := cmp.Or(s.job.refusal(), contextError(ctx)); err != nil || len(failures) == 0 {
		return err
	}
	if err := s.preparing.take(ctx); err != nil {
		return err
	}
	defer s.preparing.give()
	for _, f := range failures {
		if s.entry("step", f.name).value == nil {
			if err := s.store(ctx, nil, f.name, failedPrefix+f.reason); err != nil {
				return err
			}
		}
		if !bytes.HasPrefix(s.entry("step", f.name).value, []byte(failedPrefix)) {
			return s.committedAfterAll()
		}
	}
	s.mu.Lock()
	s.failures = slices.DeleteFunc(slices.Clone(s.failures), func(f failure) bool {
		return s.entryLocked("step", f.name).value != nil
	})
	s.mu.Unlock()
	return s.job.refusal()
}

func (s *steps) committedAfterAll() error {
	return s.suspend("the step has committed after all", nack{})
}

func (s *steps) noteFailure(name, reason string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.failures = append(s.failures, failure{name, reason})
}

func (s *steps) hasCaughtFailure() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.failures) > 0
}

func (s *steps) noteRows(reply any) {
	for _, row := range wire.As[[]any](reply) {
		s.note(entryOf(row))
	}
}

func (s *steps) note(found entry) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.entries.add(found)
}

func (s *steps) entry(kind, name string) entry {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.entryLocked(kind, name)
}

func (s *steps) entryLocked(kind, name string) entry {
	found, isOwn := s.entries[[2]string{kind, name}]
	if !isOwn && s.known != nil {
		return s.known.entry(kind, name)
	}
	return found
}

func (s *steps) isOpen(kind, name string) bool {
	return cmp.Or(s.entry(kind, name).state, "open") == "open"
}

func (s *steps) hasEnded(child string) bool {
	return s.entry("step", child).value != nil || !s.isOpen("child", child)
}

// isStored reports whether a call only reads.
func (s *steps) isStored(call stepsCall) bool {
	switch call.kind {
	case stepCall:
		return s.entry("step", call.name).value != nil
	case spawnCall:
		return !slices.ContainsFunc(call.children, func(child string) bool { return s.entry("child", child).id == 0 })
	case waitCall:
		return !s.isOpen("signal", call.name)
	}
	return !slices.ContainsFunc(call.children, func(child string) bool { return !s.hasEnded(child) })
}

func (s *steps) step(ctx context.Context, name string, work func(context.Context) (string, error)) ([]byte, error) {
	if s.entry("step", name).value == nil {
		if err := s.run(ctx, name, work); err != nil {
			return nil, err
		}
	}
	return s.valueOfStep(name)
}

func (s *steps) run(ctx context.Context, name string, work func(context.Context) (string, error)) error {
	d := s.job
	defer d.tx.setAside()()
	defer d.releaseLocks()
	err := s.prepare(ctx)
	wasCancelled := isCancellation(ctx, err)
	if wasCancelled && s.hasCaughtFailure() {
		err = fmt.Errorf("%w; %s", err, undoAdvice)
	}
	if err == nil {
		err = s.tryStep(ctx, name, work)
	}
	if refusal := d.refusal(); err == nil || refusal != nil {
		return refusal
	}
	v := d.verdictOn(ownError(err))
	if v.nack.keeps || !v.nack.isDead && !d.LastAttempt {
		v.yieldsToHandler = ctx.Err() == context.Canceled && isCancellation(ctx, err)
		return d.ending.decide(v)
	}
	d.log().ErrorContext(ctx, "quorate: a step has failed for good", "step", name, "error", err)
	reason := reasonOf(err)
	s.noteFailure(name, reason)
	if wasCancelled {
		return Reject(fmt.Errorf("%w: %q has failed: %w", ErrStepFailed, name, err))
	}
	return stepFailure(name, reason)
}

var errPanicInStep = &verdict{error: errors.New("a step has panicked"), nack: nack{backsOff: true}, yieldsToHandler: true}

// tryStep runs the function of a step, and commits it.
func (s *steps) tryStep(ctx context.Context, name string, work func(context.Context) (string, error)) (err error) {
	d, hasReturned := s.job, false
	defer func() {
		switch cause := recover(); {
		case cause != nil && d.LastAttempt:
			err = panicError(cause)
		case cause != nil:
			_ = d.ending.decide(errPanicInStep)
			panic(cause)
		case !hasReturned:
			_ = d.ending.decide(fmt.Errorf("the step %q has called runtime.Goexit", name))
		}
	}()
	err = aroundStep(ctx, d.worker.client.options.Hooks, d, name, func(ctx context.Context) error {
		stored, err := work(ctx)
		if err = cmp.Or(err, d.refusal()); err != nil {
			return err
		}
		if ctx.Err() != nil {
			// The function has had its effect all the same, so its value is worth a short wait.
			var cancel context.CancelFunc
			ctx, cancel = releaseContext(ctx, patience)
			defer cancel()
		}
		if d.tx.length() == 0 {
			return s.store(ctx, s.noteLateCommit, name, stored)
		}
		return s.commit(ctx, name, stored)
	})
	checkError(err)
	hasReturned = true
	return err
}

func (s *steps) noteLateCommit(reply any, _ bool) {
	if reply != nil {
		_ = s.committedAfterAll()
	}
}

func stepFailure(name, reason string) error {
	return Reject(fmt.Errorf("%w: %q has failed: %s", ErrStepFailed, name, reason))
}

func (s *steps) store(ctx context.Context, late lateHandler, name, stored string) error {
	reply, err := s.send(ctx, late, "QSTEP", s.job.Topic, s.job.receipt, name, stored)
	if err != nil {
		return err
	}
	return s.noteStep(ctx, name, stored, wire.As[int64](reply))
}

func (s *steps) commit(ctx context.Context, name, stored string) error {
	d := s.job
	r, err := d.tx.request(d.worker.client, []string{"QSTEP", d.Topic, d.receipt, name, stored}, []string{"STRICT"})
	if err != nil {
		return err
	}
	reply, err := s.write(ctx, s.noteLateCommit, r)
	switch cause, command := causeOf(err); {
	case err == nil && reply == nil:
		return d.ending.decide(returning(ErrConflict, nack{keeps: true}))
	case err == nil:
		return s.noteStep(ctx, name, stored, 1)
	case command > d.tx.commandCount() && cause == CauseStepStored:
		return s.noteStep(ctx, name, stored, 2)
	case command > d.tx.commandCount() && cause == CauseDeliveryEnded:
		return s.noteProgress(0)
	}
	return err
}

func (s *steps) noteStep(ctx context.Context, name, stored string, reply int64) error {
	if err := s.noteProgress(reply); err != nil {
		return err
	}
	if reply != 2 {
		s.note(entry{kind: "step", name: name, value: []byte(stored)})
		return nil
	}
	// An earlier value counts. Without it, the handler can go on neither with the step nor without.
	if err := s.load(ctx); err != nil {
		return s.committedAfterAll()
	}
	return nil
}

func (s *steps) noteProgress(reply int64) error {
	if reply == 0 {
		return s.suspend("this delivery has ended", nack{isNeedless: true})
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	// Only a change is written, because other goroutines of the handler may read these fields.
	if d := s.job; d.Failures != 0 {
		d.Failures, d.LastAttempt = 0, wire.As[wire.Map](d.row).Int("max_deliver") <= 1
	}
	return nil
}

func (s *steps) valueOfStep(name string) ([]byte, error) {
	stored := s.entry("step", name).value
	if stored == nil {
		return nil, s.job.ending.decide(invalid("a hook has returned nil although the step %q is not stored", name))
	}
	if reason, isFailure := bytes.CutPrefix(stored, []byte(failedPrefix)); isFailure {
		summary, _, _ := bytes.Cut(reason, []byte("\n"))
		return nil, stepFailure(name, string(summary)+storedNote+string(reason[len(summary):]))
	}
	return stored, nil
}

func (s *steps) signal(ctx context.Context, name string, awaited ...string) (entry, error) {
	if s.isOpen("signal", name) {
		if err := s.wait(ctx, awaited); err != nil {
			return entry{}, err
		}
	}
	return s.entry("signal", name), nil
}

func (s *steps) join(ctx context.Context, names []string) error {
	for some := range slices.Chunk(slices.DeleteFunc(names, s.hasEnded), idsMax) {
		if err := s.wait(ctx, append([]string{"CHILDREN"}, some...)); err != nil {
			return err
		}
	}
	return nil
}

func (s *steps) result(ctx context.Context, name string) ([]byte, error) {
	if err := s.join(ctx, []string{name}); err != nil {
		return nil, err
	}
	switch child := s.entry("child", name); {
	case s.entry("step", name).value != nil:
	case child.state == "failed":
		s.noteFailure(name, string(child.value))
		return nil, stepFailure(name, string(child.value))
	case child.value != nil:
		return child.value, nil
	default:
		if err := s.adoptResultKey(ctx, child); err != nil {
			return nil, err
		}
	}
	return s.valueOfStep(name)
}

// adoptResultKey reads the key that a worker from before feature level 4 sets, and which expires.
func (s *steps) adoptResultKey(ctx context.Context, child entry) error {
	reply, err := s.write(ctx, nil, read("GET", beside(child.topic, "result", decimal(child.id))).shared())
	if err != nil {
		return err
	}
	if reply == nil {
		return fmt.Errorf("%w: the child %q is done, but has stored no result, or that has expired", ErrNotFound, child.name)
	}
	return s.store(ctx, nil, child.name, wire.Text(reply))
}

func (s *steps) wait(ctx context.Context, awaited []string) error {
	d := s.job
	d.holdBack(ctx)
	d.keepProgress(ctx)
	if err := s.prepare(ctx); err != nil {
		return err
	}
	// The reply may end the delivery, so the answer also waits until it is noted.
	if !d.ending.beginRequest() {
		return d.refusal()
	}
	defer d.ending.endRequest()
	noteReply := func(reply any) error {
		if _, hasRows := reply.([]any); hasRows {
			s.noteRows(reply)
			return d.refusal()
		}
		if reply == nil {
			d.ending.noteWaiting()
		}
		return s.suspend(fmt.Sprintf("it waits for %q", awaited[1]), nack{isNeedless: true})
	}
	reply, err := s.send(ctx, func(reply any, isKnown bool) {
		if isKnown {
			_ = noteReply(reply)
		} else {
			_ = s.suspend("it is unknown whether it waits", nack{})
		}
	}, append([]string{"QWAIT", d.Topic, d.receipt}, awaited...)...)
	if err != nil {
		return err
	}
	return noteReply(reply)
}
