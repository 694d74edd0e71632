package quorate

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/quorate/quorate/client/go/internal/rules"
	"github.com/quorate/quorate/client/go/internal/wire"
)

// Fewer entries are read so quickly that they need no place in the worker's cache.
const cachedEntriesMin = 16

// The limits of the cluster.
const (
	entriesMax      = 10_000
	entriesBytesMax = 8 << 20
	childBytesMin   = 256 // The entry of a child has room for a reason.
	bodyBytesMax    = 8 << 20
)

// A stepStore reads and writes the entries of one job, and ends the delivery if a request fails.
type stepStore struct {
	lease     *jobLease
	guard     *callGuard
	committer *committer
	cache     *entryCache
	onStored  func()
	preparing turn // Of calls that overlap, only one loads the entries or stores the failures.
	isLoaded  atomic.Bool
	entries   *entries                      // What this delivery has stored or read. They come before known.
	known     atomic.Pointer[entries]       // They belong to the worker's cache, so a later delivery may add to them.
	lateWait  atomic.Pointer[chan struct{}] // It is closed when a cancelled QWAIT has its reply.

	mu       sync.Mutex
	failures []failure // The handler has got these as errors, and prepare has not stored them yet.
}

type failure struct{ name, reason string }

func (s *stepStore) entry(kind, name string) *JobEntry {
	known := s.known.Load() // It comes first, because readEntries drops it after it has added to entries.
	found := s.entries.get(kind, name)
	if found == noEntry && known != nil {
		return known.get(kind, name)
	}
	return found
}

func (s *stepStore) all() []*JobEntry {
	return append(cmp.Or(s.known.Load(), newEntries()).all(), s.entries.all()...)
}

// has reports whether the value of a call is stored, so that the call only reads.
func (s *stepStore) has(kind rules.CallKind, name string) bool {
	switch kind {
	case rules.Step:
		return s.entry("step", name).Value != nil
	case rules.Spawn:
		return s.entry("child", name).ID != 0
	case receiveCall:
		return s.entry("receive", name).isClosed()
	case closeCall:
		found := s.entry("receive", name)
		return found.State == "done" || found.InboxClosed
	case rules.Wait:
		return s.entry("signal", name).isClosed()
	}
	return s.has(rules.Step, name) || s.entry("child", name).isClosed()
}

func (s *stepStore) hasAll(kind rules.CallKind, names []string) bool {
	return !slices.ContainsFunc(names, func(name string) bool { return !s.has(kind, name) })
}

func (s *stepStore) noteRows(reply any) {
	for _, row := range wire.As[[]any](reply) {
		s.entries.add(jobEntry(row))
	}
}

func (s *stepStore) noteFailure(name, reason string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.failures = append(s.failures, failure{name, reason})
}

func (s *stepStore) unstoredFailures() []failure {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.failures
}

// load reads the entries of the job, once.
func (s *stepStore) load(ctx context.Context) error {
	count := s.lease.row.Int("steps")
	if s.isLoaded.Load() || count == 0 {
		return nil
	}
	if err := s.preparing.take(ctx); err != nil {
		return err
	}
	defer s.preparing.give()
	if s.isLoaded.Load() {
		return nil
	}
	if err := s.readEntries(ctx, count >= cachedEntriesMin); err != nil {
		return err
	}
	s.isLoaded.Store(true)
	return nil
}

func (s *stepStore) readEntries(ctx context.Context, usesCache bool) error {
	id := s.lease.presentID()
	words := []string{"QSTEPS", s.lease.topic, decimal(id)}
	var known *knownEntries
	if usesCache {
		job := jobRef{s.lease.topic, id}
		known = cmp.Or(s.cache.take(job), newKnownEntries(job))
		words = append(words, "KNOWN", known.mark)
	}
	reply, err := s.send(ctx, nil, words...)
	switch {
	case err != nil:
		return err
	case reply == nil:
		return s.deliveryEnded()
	case usesCache:
		known, reply = known.after(wire.As[wire.Map](reply))
		s.cache.put(known)
		s.known.Store(known.entries)
	}
	s.noteRows(reply)
	if !usesCache {
		s.known.Store(nil) // The reply has all entries, so reserve would count these twice.
	}
	return nil
}

// prepare comes before a call runs a function, spawns or waits. It stores the failures that the handler
// has caught. Otherwise a later delivery could take another path, and run a step after its undo.
func (s *stepStore) prepare(ctx context.Context) error {
	if lateWait := s.lateWait.Load(); lateWait != nil {
		await(ctx, *lateWait)
	}
	if err := cmp.Or(s.guard.checkOpen(), contextError(ctx)); err != nil || len(s.unstoredFailures()) == 0 {
		return err
	}
	if err := s.preparing.take(ctx); err != nil {
		return err
	}
	defer s.preparing.give()
	failures := s.unstoredFailures()
	for _, f := range failures {
		if !s.has(rules.Step, f.name) {
			if err := s.store(ctx, nil, f.name, failedPrefix+f.reason); err != nil {
				return err
			}
		}
		if !bytes.HasPrefix(s.entry("step", f.name).Value, []byte(failedPrefix)) {
			return s.committedAfterAll()
		}
	}
	s.mu.Lock()
	s.failures = s.failures[len(failures):]
	s.mu.Unlock()
	return s.guard.checkOpen()
}

// storeCaughtChildren follows a handler that has succeeded. Otherwise a retry of all dead letters would run
// a child whose failure the handler has dealt with.
func (s *stepStore) storeCaughtChildren(ctx context.Context) error {
	if slices.ContainsFunc(s.unstoredFailures(), func(f failure) bool { return s.has(rules.Spawn, f.name) }) {
		return s.prepare(ctx)
	}
	return nil
}

func (s *stepStore) committedAfterAll() error {
	return s.guard.overrule(rules.Returned, "the step has committed after all")
}

func (s *stepStore) deliveryEnded() error {
	return s.guard.overrule(rules.Lost, "this delivery has ended")
}

func (s *stepStore) store(ctx context.Context, late lateHandler, name, stored string) error {
	reply, err := s.send(ctx, late, "QSTEP", s.lease.topic, s.lease.receipt, name, stored)
	if err != nil {
		return err
	} else if wire.As[int64](reply) == 0 {
		return s.deliveryEnded()
	}
	return s.noteStep(ctx, name, stored, wire.As[int64](reply) != 2)
}

// commit stores a step together with its transaction.
func (s *stepStore) commit(ctx context.Context, tx *Tx, name, stored string) error {
	late := func(reply any, _ bool) {
		if reply != nil {
			_ = s.committedAfterAll()
		}
	}
	if tx.length() == 0 {
		return s.store(ctx, late, name, stored)
	}
	// QSTEP makes the transaction strict.
	r, err := tx.job.commitRequest(ctx, []string{"QSTEP", s.lease.topic, s.lease.receipt, name, stored})
	if err != nil {
		return err
	}
	defer checkDuringWrite(ctx, tx.topicsToCheck()...)()
	reply, err := s.write(ctx, late, r)
	switch cause, command := causeOf(err); {
	case s.lease.rejectionForShards(err) != nil:
		return s.guard.decide(s.lease.rejectionForShards(err))
	case err == nil && reply == nil:
		return s.guard.decide(outcome(rules.Returned, ErrConflict))
	case err == nil, command > tx.commandCount() && cause == CauseStepStored:
		return s.noteStep(ctx, name, stored, err == nil)
	case command > tx.commandCount() && cause == CauseDeliveryEnded:
		return s.deliveryEnded()
	}
	return err
}

func (s *stepStore) noteStep(ctx context.Context, name, stored string, isNew bool) error {
	s.onStored()
	if isNew {
		s.entries.add(JobEntry{Kind: "step", Name: name, Value: []byte(stored)})
	} else if err := s.readEntries(ctx, false); err != nil {
		// An earlier value counts. Without it, the handler can go on neither with the step nor without.
		return s.committedAfterAll()
	}
	return nil
}

// reserve rejects the job unless all children fit. The cluster would refuse only the last ones, and the
// others would run for a dead parent. Until unreserve, each child counts as an entry without an id.
func (s *stepStore) reserve(children []pendingSpawn) error {
	if len(children) == 1 {
		s.entries.add(JobEntry{Kind: "child", Name: children[0].name})
		return nil // The cluster's own check is enough.
	}
	refuse := func(format string, args ...any) error {
		text := "no child is published: " + fmt.Sprintf(format, args...)
		return s.guard.decide(rejection(&ServerError{Code: "TOOBIG", Message: text, Cause: CauseTooLarge}))
	}
	for _, child := range children {
		if size := len(child.words[2]); size > bodyBytesMax {
			return refuse("the body of %q has %d bytes, but may have only 8 MiB", child.name, size)
		}
		s.entries.add(JobEntry{Kind: "child", Name: child.name})
	}
	count, size := s.entries.usage()
	if known := s.known.Load(); known != nil {
		knownCount, knownSize := known.usage()
		count += knownCount
		size += knownSize
	}
	if count > entriesMax {
		return refuse("a job can have at most %d steps, signals and children, and this one would have %d; "+
			"give a part of the work to children", entriesMax, count)
	}
	if size > entriesBytesMax {
		return refuse("a job can have at most %d bytes in its steps, signals and children, and this one would have %d; "+
			"keep large values elsewhere", entriesBytesMax, size)
	}
	return nil
}

func (s *stepStore) unreserve(children []pendingSpawn) {
	for _, child := range children {
		if !s.has(rules.Spawn, child.name) {
			s.entries.remove("child", child.name)
		}
	}
}

func (s *stepStore) spawn(ctx context.Context, c *Client, child pendingSpawn) error {
	return child.passHooks(ctx, c, func(ctx context.Context, words []string) error {
		reply, err := s.send(ctx, nil, append(words, "PARENT", s.lease.topic, s.lease.receipt, child.name)...)
		if err != nil {
			return err
		} else if wire.As[int64](reply) == 0 {
			return s.deliveryEnded()
		}
		s.onStored()
		s.entries.add(JobEntry{Kind: "child", Name: child.name, ID: wire.As[int64](reply), bodyCRC: rules.BodyCRC(words[2]), hasCRC: true})
		return nil
	})
}

// readResultKey reads stored data: workers up to 0.3.0 put the result of a child only into a key. That
// key expires, so its value is stored as a step.
func (s *stepStore) readResultKey(ctx context.Context, child *JobEntry) error {
	reply, err := s.write(ctx, nil, read("GET", beside(child.Topic, "result", decimal(child.ID))).shared())
	if err != nil {
		return err
	}
	if reply == nil {
		return fmt.Errorf("%w: the child %q is done, but has stored no result, or that has expired", ErrNotFound, child.Name)
	}
	return s.store(ctx, nil, child.Name, wire.Text(reply))
}

func (s *stepStore) wait(ctx context.Context, awaited []string) error {
	if err := s.prepare(ctx); err != nil {
		return err
	}
	// The reply may end the delivery, so the answer also waits until the reply is noted.
	if err := s.guard.beginRequest(); err != nil {
		return err
	}
	defer s.guard.requests.Done()
	noteReply := func(reply any, isKnown bool) error {
		switch _, hasRows := reply.([]any); {
		case !isKnown:
			return s.guard.overrule(rules.Returned, "it is unknown whether it waits")
		case reply == nil:
			return s.guard.overrule(rules.Waiting, fmt.Sprintf("it waits for %q", awaited[1]))
		case !hasRows:
			return s.guard.overrule(rules.Lost, fmt.Sprintf("it waits for %q", awaited[1]))
		}
		s.noteRows(reply)
		return s.guard.checkOpen()
	}
	late := func(reply any, isKnown bool) { _ = noteReply(reply, isKnown) }
	reply, err := s.send(ctx, late, append([]string{"QWAIT", s.lease.topic, s.lease.receipt}, awaited...)...)
	if err != nil {
		return err
	}
	return noteReply(reply, true)
}

// A lateHandler gets the reply to a request that may have arrived when its context ended.
type lateHandler func(reply any, isKnown bool)

// send needs no session, because the name of an entry makes a repetition harmless.
func (s *stepStore) send(ctx context.Context, late lateHandler, words ...string) (any, error) {
	reply, err := s.write(ctx, late, read(words...))
	switch {
	case err == nil, isCancellation(ctx, err):
		return reply, err
	case codeOf(err) == "CROSSSLOT":
		return nil, s.guard.reject("a child needs the {tag} of its parent's topic: %w; put {%s} into its topic", err, wire.Tag(s.lease.topic))
	case hasCause(err, CauseBadSyntax):
		return nil, s.guard.reject("%w", err)
	}
	return nil, s.guard.decide(err)
}

// write leaves a refused command and a cancellation to its caller. Other errors end the delivery.
func (s *stepStore) write(ctx context.Context, late lateHandler, r *request) (any, error) {
	if err := s.guard.beginRequest(); err != nil {
		return nil, err
	}
	reply, err := s.committer.untilRoom(ctx, s.lease, r, s.guard.checkOpen, s.lease.client.send)
	if isCancellation(ctx, err) && (r.abandoned != nil || r.mayHaveRun) {
		s.finishLater(r, late)
		return nil, fmt.Errorf("%w: %w", ErrInDoubt, contextError(ctx))
	}
	defer s.guard.requests.Done()
	switch {
	case err == nil, isCancellation(ctx, err):
	case lacksRoom(err):
		err = s.guard.decide(withoutRoom(err))
	case errors.Is(err, ErrTooLarge):
		err = s.guard.reject("%w", err)
	case isTransient(err), err == ErrClosed:
		err = s.guard.decide(outcome(rules.Returned, err))
	}
	return reply, err
}

// finishLater ends a request whose call has returned. The connection limits how long that takes.
func (s *stepStore) finishLater(r *request, late lateHandler) {
	finished := make(chan struct{})
	if r.words[0] == "QWAIT" {
		s.lateWait.Store(&finished)
	}
	go func() {
		defer s.guard.requests.Done()
		defer close(finished)
		if reply, isKnown := r.lateReply(); late != nil {
			late(reply, isKnown && r.abandoned != nil)
		}
	}()
}
