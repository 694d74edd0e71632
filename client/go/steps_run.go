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

	"github.com/quorate/quorate/client/go/internal/wire"
)

const (
	nameBytesMax = 256
	failedPrefix = "error:"
)

// entry is a map of QSTEPS.
type entry struct {
	kind, name, state, topic string
	value                    []byte
	id                       int64
}

func entryOf(reply any) entry {
	row := wire.As[wire.Map](reply)
	return entry{
		row.Text("kind"), row.Text("name"), row.Text("state"), row.Text("topic"),
		wire.As[[]byte](row.Get("value")), row.Int("id"),
	}
}

type steps struct {
	job       *Delivery
	preparing sync.Mutex // Of spawns that overlap, only one prepares.
	isLoaded  bool

	mu sync.Mutex
	// Once it is set, the delivery ends with this error, whatever the handler does afterwards.
	end          error
	entries      map[[2]string]entry // By kind and name.
	names        map[string]bool
	runningCalls int
	mayOverlap   bool
	// The name and the reason of an error that the handler has dealt with if another call follows.
	returned *[2]string
}

// callSteps runs a call if the rules allow it. A join has no name.
func (d *Delivery) callSteps(name *string, mayOverlap bool, call func(*steps) error) error {
	if d == nil || d.worker == nil {
		return errNoWorker
	}
	d.steps.CompareAndSwap(nil, &steps{job: d, entries: map[[2]string]entry{}, names: map[string]bool{}})
	s := d.steps.Load()
	if err := s.checkRunning(); err != nil {
		return err
	}
	if isClosed(d.worker.stopping) {
		return s.suspend("the worker stops", nack{keeps: true})
	}
	misuse := s.enter(name, mayOverlap)
	defer s.leave()
	if misuse != "" {
		return s.reject("%s", misuse)
	}
	if err := s.prepare(); err != nil {
		return err
	}
	return call(s)
}

func (s *steps) enter(name *string, mayOverlap bool) (misuse string) {
	hasLocks := len(s.job.heldLocks()) > 0
	s.mu.Lock()
	defer s.mu.Unlock()
	switch s.runningCalls++; {
	case s.job.worker.groupName() != "default" || s.job.isDeadLetter:
		return "neither dead letters nor other groups than default have steps; publish a job for this"
	case s.runningCalls > 1 && (!mayOverlap || !s.mayOverlap):
		return "steps, waits and joins run one at a time; do not nest them, and wait for each"
	case hasLocks:
		return "the job holds a lock outside of its steps; call job.Lock inside the step that needs it"
	case name == nil:
	case s.names[*name]:
		return fmt.Sprintf("the name %q is used twice; in a loop, put a number into it", *name)
	case *name == "" || len(*name) > nameBytesMax:
		return fmt.Sprintf("a name must have 1 to %d bytes, not %d", nameBytesMax, len(*name))
	default:
		s.names[*name] = true
	}
	s.mayOverlap = mayOverlap
	return ""
}

func (s *steps) leave() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.runningCalls--
}

// outcome returns the error with which the steps have ended the delivery. The receiver may be nil.
func (s *steps) outcome() (end error, isBusy bool) {
	if s == nil {
		return nil, false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.end, s.runningCalls > 0
}

func (s *steps) checkRunning() error {
	end, _ := s.outcome()
	if end == nil && s.job.isDecided.Load() {
		return cmp.Or(context.Cause(s.job.lease.ctx), invalid("the handler of this job has ended"))
	}
	return cmp.Or(end, context.Cause(s.job.lease.ctx))
}

func (s *steps) prepare() error {
	s.preparing.Lock()
	defer s.preparing.Unlock()
	if !s.isLoaded && (wire.As[wire.Map](s.job.row).Int("steps") > 0 || !s.job.worker.hasLevel4.Load()) {
		if err := s.load(); err != nil {
			return err
		}
	}
	s.isLoaded = true
	returned := s.returned
	if s.returned = nil; returned == nil || s.entry("step", returned[0]).value != nil {
		return s.checkRunning()
	}
	if err := s.store(returned[0], failedPrefix+returned[1]); err != nil {
		return err
	}
	if !bytes.HasPrefix(s.entry("step", returned[0]).value, []byte(failedPrefix)) {
		return s.suspend("the step has committed after all", nack{keeps: true})
	}
	return nil
}

func (s *steps) noteError(name, reason string) {
	s.preparing.Lock()
	defer s.preparing.Unlock()
	s.returned = &[2]string{name, reason}
}

func (s *steps) load() error {
	reply, err := s.send("QSTEPS", s.job.Topic, decimal(wire.As[wire.Map](s.job.row).Int("id")))
	if err != nil {
		return err
	}
	if reply == nil {
		return s.noteProgress(0)
	}
	s.job.worker.hasLevel4.Store(true)
	s.noteRows(reply)
	return nil
}

func (s *steps) noteRows(reply any) {
	for _, row := range wire.As[[]any](reply) {
		s.note(entryOf(row))
	}
}

func (s *steps) note(found entry) {
	if found.kind == "sleep" {
		found.kind = "signal"
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.entries[[2]string{found.kind, found.name}] = found
}

func (s *steps) entry(kind, name string) entry {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.entries[[2]string{kind, name}]
}

func (s *steps) isOpen(kind, name string) bool {
	return cmp.Or(s.entry(kind, name).state, "open") == "open"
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
	d, hasReturned := s.job, false
	defer d.tx.setAside()()
	defer d.releaseLocks()
	defer func() {
		if !hasReturned {
			_ = s.endWith(errPanicInStep)
		}
	}()
	err := aroundStep(ctx, d.worker.client.options.Hooks, d, name, func(ctx context.Context) error {
		stored, err := work(ctx)
		if err = cmp.Or(err, s.checkRunning()); err != nil {
			return err
		}
		if d.tx.length() == 0 {
			return s.store(name, stored)
		}
		return s.commit(name, stored)
	})
	if hasReturned = true; err == nil || s.checkRunning() != nil {
		return cmp.Or(s.checkRunning(), err)
	}
	n := d.nackFor(err)
	if n.keeps || !n.isDead && !d.LastAttempt {
		return s.endWith(returning(err, n))
	}
	d.log().ErrorContext(ctx, "quorate: a step has failed for good", "step", name, "error", err)
	reason := reasonOf(err, err.Error())
	s.noteError(name, reason)
	return stepFailure(name, reason)
}

var errPanicInStep = errors.New("a step has panicked")

func stepFailure(name, reason string) error {
	return Reject(fmt.Errorf("%w: %q has failed: %s", ErrStepFailed, name, reason))
}

func (s *steps) store(name, stored string) error {
	reply, err := s.send("QSTEP", s.job.Topic, s.job.receipt, name, stored)
	if err != nil {
		return err
	}
	return s.noteStep(name, stored, wire.As[int64](reply))
}

func (s *steps) commit(name, stored string) error {
	d := s.job
	r, err := d.tx.request([]string{"QSTEP", d.Topic, d.receipt, name, stored}, []string{"STRICT"})
	if err != nil {
		return err
	}
	reply, err := s.write(r)
	switch cause, command := causeOf(err); {
	case err == nil && reply == nil:
		return s.endWith(returning(ErrConflict, nack{keeps: true}))
	case err == nil:
		return s.noteStep(name, stored, 1)
	case command > d.tx.commandCount() && cause == CauseStepStored:
		return s.noteStep(name, stored, 2)
	case command > d.tx.commandCount() && cause == CauseDeliveryEnded:
		return s.noteProgress(0)
	}
	return err
}

func (s *steps) noteStep(name, stored string, reply int64) error {
	if err := s.noteProgress(reply); err != nil {
		return err
	}
	if s.note(entry{kind: "step", name: name, value: []byte(stored)}); reply == 2 {
		return s.load()
	}
	return nil
}

func (s *steps) noteProgress(reply int64) error {
	if reply == 0 {
		return s.suspend("this delivery has ended", nack{isNeedless: true})
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.job.Failures, s.job.LastAttempt = 0, wire.As[wire.Map](s.job.row).Int("max_deliver") <= 1
	return nil
}

func (s *steps) valueOfStep(name string) ([]byte, error) {
	stored := s.entry("step", name).value
	if stored == nil {
		return nil, s.endWith(invalid("a hook has returned nil although the step %q is not stored", name))
	}
	if reason, isFailure := bytes.CutPrefix(stored, []byte(failedPrefix)); isFailure {
		return nil, stepFailure(name, string(reason))
	}
	return stored, nil
}

func (s *steps) signal(name string, awaited ...string) (entry, error) {
	if s.isOpen("signal", name) {
		if err := s.wait(awaited); err != nil {
			return entry{}, err
		}
	}
	return s.entry("signal", name), nil
}

func (s *steps) join(names []string) error {
	names = slices.DeleteFunc(names, func(name string) bool {
		return s.entry("step", name).value != nil || !s.isOpen("child", name)
	})
	for some := range slices.Chunk(names, idsMax) {
		if err := s.wait(append([]string{"CHILDREN"}, some...)); err != nil {
			return err
		}
	}
	return nil
}

func (s *steps) result(name string) ([]byte, error) {
	if err := s.join([]string{name}); err != nil {
		return nil, err
	}
	switch child := s.entry("child", name); {
	case s.entry("step", name).value != nil:
	case child.state == "failed":
		s.noteError(name, string(child.value))
		return nil, stepFailure(name, string(child.value))
	case child.value != nil:
		return child.value, nil
	default:
		if err := s.adoptResultKey(child); err != nil {
			return nil, err
		}
	}
	return s.valueOfStep(name)
}

// adoptResultKey reads the key that a worker from before feature level 4 sets, and which expires.
func (s *steps) adoptResultKey(child entry) error {
	reply, err := s.write(read("GET", beside(child.topic, "result", decimal(child.id))).shared())
	if err != nil {
		return err
	}
	if reply == nil {
		return fmt.Errorf("%w: the child %q is done, but has stored no result, or that has expired", ErrNotFound, child.name)
	}
	return s.store(child.name, wire.Text(reply))
}

func (s *steps) wait(awaited []string) error {
	reply, err := s.send(append([]string{"QWAIT", s.job.Topic, s.job.receipt}, awaited...)...)
	if err != nil {
		return err
	}
	if _, hasRows := reply.([]any); !hasRows {
		return s.suspend(fmt.Sprintf("it waits for %q", awaited[1]), nack{isNeedless: true})
	}
	s.noteRows(reply)
	return nil
}

// send needs no session, because the name of an entry makes a repetition harmless.
func (s *steps) send(words ...string) (any, error) {
	reply, err := s.write(read(words...))
	switch {
	case err == nil:
		return reply, nil
	case codeOf(err) == "CROSSSLOT":
		return nil, s.reject("a child needs the {tag} of its parent's topic: %w", err)
	case hasCause(err, CauseBadSyntax):
		return nil, s.reject("%w", err)
	}
	return nil, s.endWith(err)
}

// write ends the delivery after each error but the refusal of a command, which is that of its step.
func (s *steps) write(r *request) (any, error) {
	d := s.job
	r.lane, r.isCleanup, r.reportsFullDisk = jobLane, true, true
	reply, err := untilRoom(d, r, true, d.worker.client.send)
	switch {
	case mayCommitLater(err, true):
		err = s.endWith(returning(err, d.afterLackOfRoom(err)))
	case errors.Is(err, ErrTooLarge):
		err = s.reject("%w", err)
	case isTransient(err), err == ErrClosed:
		err = s.endWith(returning(err, nack{keeps: true}))
	}
	return reply, err
}

func (s *steps) suspend(why string, n nack) error {
	n.keeps = true
	return s.endWith(returning(fmt.Errorf("%w: %s", ErrSuspended, why), n))
}

func (s *steps) reject(format string, args ...any) error {
	return s.endWith(Reject(fmt.Errorf(format, args...)))
}

func (s *steps) endWith(err error) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.end = cmp.Or(s.end, err)
	return s.end
}
