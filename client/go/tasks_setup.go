package quorate

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quorate/quorate/client/go/internal/wire"
)

const (
	eventsMax = 64 << 20
	// A check counts this long for a topic that never shows its retention.
	setupTrustedFor = time.Second
)

// retention is that field of QINFO, of a delivery and of the reply to PUB. It is zero until a set-up.
type retention struct{ dedup, history time.Duration }

func retentionIn(reply wire.Map) retention {
	times := reply.Get("retention")
	return retention{millisAt(times, 0), millisAt(times, 1)}
}

func millisAt(reply any, index int) time.Duration {
	return fromMillis(wire.As[int64](wire.At(reply, index)))
}

// A topicSetup gives the topic of a task its settings, and again when QDEL or a restore has removed them.
type topicSetup struct {
	declaration
	client   *Client
	checking turn
	last     atomic.Pointer[setupCheck] // It is nil unless the last check has succeeded.
	warning  sync.Once
}

type setupCheck struct {
	begunAt   time.Time
	retention retention
}

// ensureOnce precedes a request whose reply goes to compare.
func (s *topicSetup) ensureOnce(ctx context.Context) error { return s.checkSince(ctx, time.Time{}) }

// ensure checks the topic now, for a request whose reply has no retention.
func (s *topicSetup) ensure(ctx context.Context) error { return s.checkSince(ctx, time.Now()) }

// compare sets the topic up again if a reply shows that it has changed.
func (s *topicSetup) compare(ctx context.Context, reply wire.Map) error {
	seen := retentionIn(reply)
	switch last := s.last.Load(); {
	case last == nil:
	case seen.dedup >= s.keep && (!s.hasHistory || seen.history >= s.keep || seen == last.retention):
		return nil
	case seen == last.retention:
		// An operator has prepared the topic without ATLEAST, so no reply would show a change.
		return s.checkSince(ctx, time.Now().Add(-setupTrustedFor))
	}
	return s.checkSince(ctx, time.Now())
}

// checkSince returns after a check that has begun at this time or later. Callers share it.
func (s *topicSetup) checkSince(ctx context.Context, since time.Time) error {
	isChecked := func() bool {
		last := s.last.Load()
		return last != nil && !last.begunAt.Before(since)
	}
	if isChecked() {
		return nil
	}
	// In an outage, each caller would otherwise wait for the retries of all callers before it.
	waiting := ctx
	if _, hasDeadline := ctx.Deadline(); !hasDeadline {
		var cancel context.CancelFunc
		waiting, cancel = context.WithTimeout(ctx, s.client.options.RetryFor)
		defer cancel()
	}
	if s.checking.take(waiting) != nil {
		return cmp.Or(contextError(ctx), fmt.Errorf("%w: the topic %q was not set up in time", ErrUnavailable, s.topic))
	}
	defer s.checking.give()
	if isChecked() {
		return nil
	}
	check, err := s.setUp(ctx)
	s.last.Store(check)
	return err
}

// setUp reads first, because each spawn causes a check, and QSET writes to the disks.
func (s *topicSetup) setUp(ctx context.Context) (*setupCheck, error) {
	begunAt := time.Now()
	info, err := s.info(ctx)
	if err == nil && (info.Get("retention") == nil || !s.suffices(info)) {
		if err = s.set(ctx); err == nil {
			info, err = s.info(ctx)
		} else if s.suffices(info) && (codeOf(err) == "NOPERM" || lacksRoom(err)) {
			err = nil
		}
	}
	if err != nil {
		return nil, err
	}
	if info != nil {
		s.warnOfHistory(info.Get("history"))
	}
	return &setupCheck{begunAt, retentionIn(info)}, nil
}

// info returns nil also for a sender that may only write.
func (s *topicSetup) info(ctx context.Context) (wire.Map, error) {
	info, err := call[wire.Map](ctx, s.client, read("QINFO", s.topic))
	if codeOf(err) == "NOPERM" {
		return nil, nil
	}
	return info, err
}

func (s *topicSetup) set(ctx context.Context) error {
	options := with([]string{"DEDUP", millis(s.keep)}, s.hasHistory, "HISTORY", decimal(eventsMax), millis(s.keep))
	options = append(options, "ONEXPIRY", "DEAD", "ATLEAST")
	// A repetition is harmless. As a write, it could make a caller doubt a job that was not even sent.
	r := read(append([]string{"QSET", s.topic}, options...)...)
	r.reportsFullDisk = true
	_, err := s.client.send(ctx, r)
	if codeOf(err) == "NOPERM" {
		const advice = "%w; to set up the task's topic, ask an admin to run: quorate QSET '%s' %s"
		return fmt.Errorf(advice, err, strings.ReplaceAll(s.topic, "'", `'\''`), strings.Join(options, " "))
	}
	return err
}

func (s *topicSetup) suffices(info wire.Map) bool {
	lacksHistory := s.hasHistory && info.Int("history_off") == 0 && millisAt(info.Get("history"), 1) < s.keep
	return fromMillis(info.Int("dedup")) >= s.keep && info.Text("on_expiry") == "dead" && !lacksHistory
}

func (s *topicSetup) warnOfHistory(history any) {
	var text string
	switch events := wire.As[int64](wire.At(history, 0)); {
	case events > 0 && !s.hasHistory:
		text = "has NoHistory, but its topic has a history, which keeps the bodies of its jobs"
	case events == 0 && s.hasHistory:
		text = "keeps no history, because an operator has switched it off; results stay in memory instead"
	case events > 0 && events < eventsMax:
		text = fmt.Sprintf("may lose results before Keep has elapsed: its history holds only %d events", events)
	default:
		return
	}
	s.warning.Do(func() { s.client.log().Warn("quorate: a task "+text, "topic", s.topic) })
}

// publish sends a PUB of the task.
func (s *topicSetup) publish(ctx context.Context, words []string) (any, error) {
	if err := s.ensureOnce(ctx); err != nil {
		return nil, err
	}
	reply, err := call[wire.Map](ctx, s.client, write(append(words, "FULL")...))
	if err != nil {
		return nil, err
	}
	// The job is stored, so the caller gets no error. Its worker sets the topic up before the job can end.
	if err := s.compare(ctx, reply); err != nil {
		s.warnNotSetUp(ctx, err)
	}
	return reply, nil
}

func (s *topicSetup) warnNotSetUp(ctx context.Context, err error) {
	s.client.log().WarnContext(ctx, "quorate: cannot set up the topic of a task", "topic", s.topic, "error", err)
}

// checkDuringWrite checks and repairs topics while the caller writes to them, which saves a round trip.
// A failure is only logged, because the write may have taken effect.
func checkDuringWrite(ctx context.Context, tasks ...*topicSetup) (wait func()) {
	if len(tasks) == 0 {
		return func() {}
	}
	var checks group
	for _, s := range tasks {
		checks.start(func() {
			if err := s.ensure(ctx); err != nil && ctx.Err() == nil {
				s.warnNotSetUp(ctx, err)
			}
		})
	}
	return func() { <-checks.finish() }
}

// ensureFor precedes a spawn or a transaction. For a plain topic, s is nil, and outside a handler, job is nil.
// A refusal that passes is no failure of the job.
func (s *topicSetup) ensureFor(ctx context.Context, job *Delivery, hasTTL bool) (err error) {
	switch {
	case s == nil:
		return nil
	case hasTTL: // The new job could expire before a repair, and would then be dropped.
		err = s.ensure(ctx)
	default:
		err = s.ensureOnce(ctx)
	}
	if job != nil && ctx.Err() == nil && (isTransient(err) || lacksRoom(err)) {
		return job.guard.decide(withoutRoom(err))
	}
	return err
}
