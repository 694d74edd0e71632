package quorate

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"time"

	"github.com/quorate/quorate/client/go/internal/rules"
)

const (
	// A wait outside the handler's goroutine is held back this long, for the calls that were begun with it.
	holdOfWait = 100 * time.Millisecond
	// Each wait of a job that this worker has woken is held back longer, because a call came too late before.
	holdOfWokenWait = time.Second
	// So many spawns are under way together. More would delay the commits of other jobs behind them.
	batchSpawnsMax = 256
	batchBytesMax  = 1 << 20

	storedNote = " (this failure is stored, because the handler made another call after it, so a retry repeats it; " +
		"publish a new job, or rename the call)"
	undoAdvice = "the step has not run, because its context had ended. Give an undo the handler's own context, " +
		"and call context.WithTimeout inside the function of each step"
)

var adviceTexts = map[rules.Advice]string{
	rules.UseChildren: "for work in parallel, use Task.Spawn and job.Join; put a timeout inside the function of its step",
	rules.UseDeadline: "for a signal with a deadline, use quorate.WaitFor[T](ctx, job.Delivery, name, timeout)",
	rules.UseJoin:     "to wait for several children, use job.Join(ctx, children...), and then read each result",
}

func overlapError(advice rules.Advice) error {
	return rejection(errors.New("steps, waits and joins run one at a time; do not nest them, and wait for each: " + adviceTexts[advice]))
}

// stepCalls runs the steps, waits, spawns and joins of one delivery, by docs/coding/writing-a-library.md.
type stepCalls struct {
	job      *Delivery
	guard    *callGuard
	store    *stepStore
	hooks    []Hook
	stopping <-chan struct{}
}

// replayStep is the quick path for a stored step, which each delivery repeats. After nil, callSteps decides.
func (d *Delivery) replayStep(name string, hasWork bool) []byte {
	if d == nil || !hasWork || d.steps.Load() == nil || d.locks.isOutsideSteps.Load() || d.lease.ctx.Err() != nil {
		return nil
	}
	stored := d.steps.Load().store.entry("step", name).Value
	if stored == nil || bytes.HasPrefix(stored, []byte(failedPrefix)) || !d.guard.claimStored(name) {
		return nil
	}
	return stored
}

// callSteps runs a call if the rules allow it.
func (d *Delivery) callSteps(ctx context.Context, kind rules.CallKind, names []string, run func(*stepCalls) error) error {
	if d == nil || d.worker == nil {
		return errNoWorker
	}
	switch err := d.admit(); {
	case err != nil:
		return err
	// For a step, an ended context is an error of its function, so that the handler can undo earlier steps.
	case ctx.Err() != nil && kind != rules.Step:
		return contextError(ctx)
	case d.lease.groupName() != "default" || d.lease.isDeadLetter():
		return d.guard.reject("neither dead letters nor other groups than default have steps; publish a job for this")
	case d.locks.isOutsideSteps.Load():
		return d.guard.reject("the job holds a lock outside of its steps; call job.Lock inside the step that needs it")
	}
	return d.stepCalls().call(ctx, kind, names, run)
}

func (d *Delivery) stepCalls() *stepCalls {
	if w := d.worker; d.steps.Load() == nil {
		store := &stepStore{
			lease: &d.lease, guard: &d.guard, committer: &w.committer, cache: w.entryCache,
			onStored: d.forgetFailures, entries: newEntries(),
		}
		d.guard.withOverlap(func(o *rules.Overlap) { o.ExpectedNames = d.lease.row.Int("steps") })
		d.steps.CompareAndSwap(nil, &stepCalls{d, &d.guard, store, w.client.options.Hooks, w.stopping})
	}
	return d.steps.Load()
}

func (s *stepCalls) call(ctx context.Context, kind rules.CallKind, names []string, run func(*stepCalls) error) (err error) {
	if kind != rules.Join { // The names of children belong to their spawns.
		if s.guard.withOverlap(func(o *rules.Overlap) { err = o.Claim(names) }); err != nil {
			return s.guard.decide(rejection(err))
		}
		defer func() {
			if kind != rules.Step && isCancellation(ctx, err) {
				s.guard.withOverlap(func(o *rules.Overlap) { o.Unclaim(names) })
			}
		}()
	} else if s.job.replay != nil {
		s.job.replay.noteJoin(names)
	}
	switch err := s.store.load(ctx); {
	case err != nil && kind == rules.Step:
		return s.guard.decide(err) // The step may be stored, so the handler must not go on as if it had failed.
	case err != nil:
		return err
	case s.store.hasAll(kind, names):
		return run(s)
	case isClosed(s.stopping):
		return s.guard.decide(suspension(rules.Returned, "the worker stops"))
	}
	if err := s.checkUnchanged(kind, names); err != nil {
		return err
	}
	if kind == receiveCall || kind == closeCall {
		kind = rules.Wait
	}
	if err := s.guard.beginCall(kind); err != nil {
		return err
	}
	defer s.guard.withOverlap((*rules.Overlap).End)
	s.job.replay.end(ctx, &s.job.progress)
	return run(s)
}

func isCancellation(ctx context.Context, err error) bool {
	return err != nil && ctx.Err() != nil && errors.Is(err, ctx.Err())
}

func (s *stepCalls) step(ctx context.Context, name string, work func(context.Context) (string, error)) ([]byte, error) {
	if s.store.has(rules.Step, name) {
		return s.valueOfStep(name)
	}
	d := s.job
	defer d.tx.setAside(name)()
	defer d.locks.release()
	err := s.store.prepare(ctx)
	wasCancelled := isCancellation(ctx, err)
	if wasCancelled && len(s.store.unstoredFailures()) > 0 {
		err = fmt.Errorf("%w; %s", err, undoAdvice)
	}
	if err == nil {
		err = s.tryStep(ctx, name, work)
	}
	if refusal := s.guard.checkOpen(); refusal != nil {
		return nil, refusal
	} else if err == nil {
		return s.valueOfStep(name)
	}
	o := d.outcomeOf(ownError(err))
	if !o.FailsForGood(d.LastAttempt, d.lease.isAmongDeadLetters()) {
		o.IsProvisional = ctx.Err() == context.Canceled && isCancellation(ctx, err)
		return nil, s.guard.decide(&o)
	}
	d.lease.log().WarnContext(ctx, "quorate: a step has failed permanently", "step", name, "error", err)
	s.store.noteFailure(name, o.Reason)
	if wasCancelled {
		return nil, rejection(fmt.Errorf("%w: %q has failed: %w", ErrStepFailed, name, err))
	}
	return nil, stepFailure(name, o.Reason)
}

// tryStep runs the function of a step, and commits it.
func (s *stepCalls) tryStep(ctx context.Context, name string, work func(context.Context) (string, error)) (err error) {
	d, hasReturned := s.job, false
	defer func() {
		switch cause := recover(); {
		case cause != nil && d.LastAttempt:
			err = panicError(cause)
		case cause != nil:
			_ = s.guard.decide(&rules.Outcome{Kind: rules.Failed, Err: errors.New("a step has panicked"), IsProvisional: true})
			panic(cause)
		case !hasReturned:
			_ = s.guard.decide(fmt.Errorf("the step %q has called runtime.Goexit", name))
		}
	}()
	err = aroundStep(ctx, s.hooks, d, name, func(ctx context.Context) error {
		stored, err := work(context.WithValue(ctx, inStepKey{}, d))
		if err = cmp.Or(err, s.guard.checkOpen()); err != nil {
			return err
		}
		if ctx.Err() != nil {
			// The function has had its effect all the same, so its value is worth a short wait.
			var cancel context.CancelFunc
			ctx, cancel = releaseContext(ctx, patience)
			defer cancel()
		}
		return s.store.commit(ctx, &d.tx, name, stored)
	})
	checkError(err)
	hasReturned = true
	return err
}

func stepFailure(name, reason string) error {
	return rejection(fmt.Errorf("%w: %q has failed: %s", ErrStepFailed, name, reason))
}

func (s *stepCalls) valueOfStep(name string) ([]byte, error) {
	stored := s.store.entry("step", name).Value
	if stored == nil {
		return nil, s.guard.decide(invalid("a hook has returned nil although the step %q is not stored", name))
	}
	if reason, isFailure := bytes.CutPrefix(stored, []byte(failedPrefix)); isFailure {
		summary, _, _ := bytes.Cut(reason, []byte("\n"))
		return nil, stepFailure(name, string(summary)+storedNote+string(reason[len(summary):]))
	}
	return stored, nil
}

// wait takes the last words of QWAIT, of which the second is a name.
func (s *stepCalls) wait(ctx context.Context, kind rules.CallKind, awaited ...string) error {
	// Calls that were begun together with the wait get time to begin. After QWAIT, it would be too late
	// to reject the job for their overlap.
	switch {
	case kind != rules.Join && s.store.has(kind, awaited[1]):
		return nil
	case s.job.wasWoken:
		sleep(ctx, holdOfWokenWait)
	case isOnHandlersGoroutine():
		runtime.Gosched()
	default:
		sleep(ctx, holdOfWait)
	}
	return s.store.wait(ctx, awaited)
}

func isOnHandlersGoroutine() bool {
	var callers [64]uintptr
	for skipped := 0; ; skipped += len(callers) {
		count := runtime.Callers(skipped, callers[:])
		for _, caller := range callers[:count] {
			if strings.HasSuffix(runtime.FuncForPC(caller-1).Name(), ".(*Delivery).callHandler") {
				return true
			}
		}
		if count < len(callers) {
			return false
		}
	}
}

func (s *stepCalls) join(ctx context.Context, names []string) error {
	hasEnded := func(name string) bool { return s.store.has(rules.Join, name) }
	for some := range slices.Chunk(slices.DeleteFunc(names, hasEnded), rules.IDsMax) {
		if err := s.wait(ctx, rules.Join, append([]string{"CHILDREN"}, some...)...); err != nil {
			return err
		}
	}
	return nil
}

func (s *stepCalls) result(ctx context.Context, name string) ([]byte, error) {
	if err := s.join(ctx, []string{name}); err != nil {
		return nil, err
	}
	switch child := s.store.entry("child", name); {
	case s.store.has(rules.Step, name):
	case child.State == "failed":
		s.store.noteFailure(name, string(child.Value))
		return nil, stepFailure(name, string(child.Value))
	case child.Value != nil:
		return child.Value, nil
	default:
		if err := s.store.readResultKey(ctx, child); err != nil {
			return nil, err
		}
	}
	return s.valueOfStep(name)
}

// A pendingSpawn is a child that is not stored yet.
type pendingSpawn struct {
	outgoing
	name string
}

// spawn publishes the children that are not stored yet. They pass the hooks of c.
func (s *stepCalls) spawn(
	ctx context.Context, c *Client, task *topicSetup, hasTTL bool, names []string, encode func(at int) (outgoing, error),
) error {
	if s.store.hasAll(rules.Spawn, names) {
		return nil
	}
	if err := s.store.prepare(ctx); err != nil {
		return err
	}
	var spawns []pendingSpawn
	for at, name := range names {
		if !s.store.has(rules.Spawn, name) {
			message, err := encode(at)
			if err != nil {
				return err
			}
			spawns = append(spawns, pendingSpawn{message, name})
		}
	}
	if err := task.ensureFor(ctx, s.job, hasTTL); isCancellation(ctx, err) {
		return err
	} else if err != nil {
		return s.guard.decide(err)
	}
	defer s.store.unreserve(spawns)
	if err := s.store.reserve(spawns); err != nil {
		return err
	}
	if task != nil && !hasTTL {
		defer checkDuringWrite(ctx, task)()
	}
	for len(spawns) > 0 {
		count := 0
		for size := 0; count < min(len(spawns), batchSpawnsMax) && size < batchBytesMax; count++ {
			size += sizeOf(spawns[count].words)
		}
		// Requests that are under way together share commits.
		if err := together(count, func(at int) error { return s.store.spawn(ctx, c, spawns[at]) }); err != nil {
			return err
		}
		spawns = spawns[count:]
	}
	return nil
}
