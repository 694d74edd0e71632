package quorate

import (
	"context"
	"strconv"
	"time"

	"github.com/quorate/quorate/client/go/internal/jsonvalue"
	"github.com/quorate/quorate/client/go/internal/wire"
)

const (
	clocksDifferMs = 5000
	missingAfterMs = 2000
	tickWaitMaxMs  = 120_000
	lastLookMs     = 1000
	// A worker that commits or connects again is no consumer for a moment.
	idleChecksMax = 3
)

// A ticker runs one schedule in one worker, by the rules of docs/coding/writing-a-library.md. A
// tick is a message that becomes ready at the schedule's next time. Each transaction watches the
// key, so a repetition or a second tick does nothing.
//
// Only workers with the stored rule wait for ticks. So the consumers of the ticks show whether that
// rule still has workers.
type ticker struct {
	Schedule
	client *Client
	topic  string
	task   *topicSetup
	key    string
	ticks  consumer
	own    rule
	body   func(due time.Time) string

	isInstalled bool
	tick        any // A row of FETCH, or nil.
	// While another rule is stored: later times of the own rule have had no job. Otherwise 0.
	coveredUntil int64
	idleChecks   int
}

func (k *ticker) run(ctx context.Context, requests *group) error {
	k.ticks.client, k.ticks.requests = k.client, requests
	for {
		err := k.step(ctx)
		if err == nil || err == ErrConflict {
			continue
		}
		k.giveBackTick()
		k.idleChecks = 0
		// A schedule that has begun must not end its worker, whose other jobs may be fine.
		if ctx.Err() != nil || err == ErrClosed || !k.isInstalled && !isTransient(err) {
			return err
		}
		k.client.log().WarnContext(ctx, "quorate: a schedule is delayed", "topic", k.topic, "schedule", k.Name, "error", err)
		sleep(ctx, time.Second)
	}
}

func (k *ticker) step(ctx context.Context) error {
	stored, version, err := k.client.readSchedule(ctx, k.key)
	if err != nil {
		return err
	}
	now, err := k.nodeTime(ctx)
	if err != nil {
		return err
	}
	tx := new(Tx)
	tx.Watch(k.key, version)
	if version == 0 || stored.Rule != k.own && !k.isInstalled {
		return k.install(ctx, tx, stored.Next, now, now)
	}
	if stored.Rule == k.own {
		k.coveredUntil = 0
	}
	latest := max(now, time.Now().UnixMilli())
	plausible, err := stored.Rule.next(latest + clocksDifferMs)
	if err == nil && stored.Rule.isLocal() { // By other time-zone data, the next run may just have had its job.
		plausible, err = stored.Rule.next(plausible)
	}
	switch {
	case err != nil:
	case stored.Next > plausible:
		// A clock that was ahead has set this time. Two clocks must say so, or jobs could repeat.
		return k.advance(ctx, tx, stored.Rule, latest)
	case stored.Rule != k.own:
		k.giveBackTick()
		return k.standBy(ctx, tx, stored, now)
	case k.tick == nil:
		return k.waitForTick(ctx, tx, stored.Next, now)
	case wire.Text(wire.At(k.tick, 2)) != decimal(stored.Next):
		_, err = k.client.send(ctx, read(k.ticks.command("ACK", receiptOf(k.tick))...))
	default:
		tx.add(k.ticks.command("ACK", receiptOf(k.tick))...)
		job := []string{"PUB", k.topic, k.body(time.UnixMilli(stored.Next))}
		if k.task != nil {
			if err := k.task.ensure(ctx); err != nil {
				return err
			}
			job = append(job, "HEADER", resultHeader, millis(k.task.keep), "HEADER", scheduledHeader, decimal(stored.Next))
		}
		tx.add(with(job, k.NoOverlap, "UNIQUE", "schedule:"+k.Name)...)
		err = k.advance(ctx, tx, stored.Rule, stored.Rule.endOfRun(stored.Next, now))
	}
	if err == nil {
		k.tick = nil
	}
	return err
}

func (k *ticker) giveBackTick() {
	if k.tick != nil {
		k.ticks.giveBack(k.tick)
		k.tick = nil
	}
}

// standBy watches another rule, and replaces it when its workers have left.
func (k *ticker) standBy(ctx context.Context, tx *Tx, stored storedSchedule, now int64) error {
	if first, _ := stored.Rule.next(k.coveredUntil); k.coveredUntil == 0 || first < stored.Next {
		// That rule is new, or has given a job since the last look.
		k.coveredUntil, k.idleChecks = now, 0
	}
	info, err := call[wire.Map](ctx, k.client, read("QINFO", k.ticks.topic))
	if err != nil {
		return err
	}
	k.idleChecks++
	for _, row := range wire.As[[]any](info.Get("groups")) {
		if g := wire.As[wire.Map](row); g.Int("waiting")+g.Int("unacknowledged") > 0 {
			k.idleChecks = 0
		}
	}
	if k.idleChecks >= idleChecksMax {
		return k.install(ctx, tx, stored.Next, now, k.coveredUntil)
	}
	sleep(ctx, time.Second)
	return nil
}

// install stores the own rule. A job that the stored rule owes stays due.
func (k *ticker) install(ctx context.Context, tx *Tx, due, now, after int64) error {
	if 0 < due && due <= now {
		return k.store(ctx, tx, storedSchedule{k.own, due})
	}
	return k.advance(ctx, tx, k.own, after)
}

func (k *ticker) waitForTick(ctx context.Context, tx *Tx, due, now int64) error {
	if !k.isInstalled || now >= due+missingAfterMs {
		if err := k.commitWithTick(ctx, tx, due); err != nil && err != ErrConflict {
			return err
		}
	}
	k.isInstalled = true
	block := max(due-now, 0) + missingAfterMs
	if due-now > 2*lastLookMs {
		// The last look finds a new rule before the own time has passed, so that this is not lost.
		block = min(due-now-lastLookMs, tickWaitMaxMs)
	}
	r := &request{words: k.ticks.command("FETCH", "BLOCK", decimal(block), "LEASE", "5000"), lane: leaseLane, waits: true}
	rows, err := k.ticks.fetch(ctx, r)
	k.tick = wire.At(rows, 0)
	return err
}

func (k *ticker) advance(ctx context.Context, tx *Tx, r rule, after int64) error {
	due, err := r.next(after)
	if err != nil {
		return err
	}
	return k.store(ctx, tx, storedSchedule{r, due})
}

func (k *ticker) store(ctx context.Context, tx *Tx, s storedSchedule) error {
	value, _ := jsonvalue.Encode(s)
	tx.add("SET", k.key, string(value))
	return k.commitWithTick(ctx, tx, s.Next)
}

func (k *ticker) commitWithTick(ctx context.Context, tx *Tx, due int64) error {
	at := decimal(due)
	r, _ := tx.request(k.ticks.command("PUB", at, "AT", at, "UNIQUE", at, "TTL", "20000"))
	return k.client.execOwn(ctx, r)
}

func (k *ticker) nodeTime(ctx context.Context) (unixMs int64, err error) {
	reply, err := k.client.send(ctx, read("TIME"))
	seconds, _ := strconv.ParseInt(wire.Text(wire.At(reply, 0)), 10, 64)
	micros, _ := strconv.ParseInt(wire.Text(wire.At(reply, 1)), 10, 64)
	return seconds*1000 + micros/1000, err
}
