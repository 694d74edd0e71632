package quorate

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/quorate/quorate/client/go/internal/cron"
	"github.com/quorate/quorate/client/go/internal/wire"
)

// Schedule publishes one job for each of its times, however many workers have it. Times that pass
// while no worker runs give one job together. A worker that starts with another rule replaces the
// rule for all. When no worker with that rule is left, the rule of those that run returns.
type Schedule struct {
	Name string
	// Every gives the multiples of this time since 1970. Set either Every or Cron.
	Every time.Duration
	// Cron has five fields, or is a word such as "@daily". A fixed time that daylight saving time
	// skips runs at the end of the gap, and one that it repeats runs once.
	Cron string
	// TimeZone is that of Cron, such as "Europe/Berlin". The default is UTC.
	TimeZone string
	// Body must have the type of the topic's bodies. The default is the planned time if that type
	// can hold it (time.Time, string, []byte), and otherwise the zero value. A task of
	// [DefineTask] has no default.
	Body any
	// NoOverlap lets one job run at a time, and at most one wait.
	NoOverlap bool
}

// ScheduleInfo is a [Schedule] as the cluster stores it.
type ScheduleInfo struct {
	Name     string
	Every    time.Duration
	Cron     string
	TimeZone string
	Next     time.Time
}

var globSigns = regexp.MustCompile(`[][\\*?]`)

// Schedules lists the schedules of the topic by name. It scans the keys.
func (t *Topic[T]) Schedules(ctx context.Context) ([]ScheduleInfo, error) {
	prefix := beside(t.name, "schedule", "")
	page := func(cursor string) *request {
		return scan(cursor, globSigns.ReplaceAllString(prefix, `\$0`)+"*").shared()
	}
	var all []ScheduleInfo
	for key, err := range pages(ctx, t.client, wire.Text, page) {
		if err != nil {
			return nil, err
		}
		s, version, err := t.client.readSchedule(ctx, key)
		if err != nil {
			return nil, err
		}
		if version != 0 {
			name := strings.TrimPrefix(key, prefix)
			all = append(all, ScheduleInfo{name, fromMillis(s.Rule.Every), s.Rule.Cron, s.Rule.TimeZone, time.UnixMilli(s.Next)})
		}
	}
	slices.SortFunc(all, func(a, b ScheduleInfo) int { return cmp.Compare(a.Name, b.Name) })
	return slices.CompactFunc(all, func(a, b ScheduleInfo) bool { return a.Name == b.Name }), nil
}

// RemoveSchedule reports whether the schedule existed. A running worker that has it creates it
// again.
func (t *Topic[T]) RemoveSchedule(ctx context.Context, name string) (bool, error) {
	if err := t.change(ctx, "PURGE", beside(t.name, "ticks", name)); err != nil {
		return false, err
	}
	return asBool(t.client.send(ctx, write("DEL", beside(t.name, "schedule", name)).shared()))
}

// storedSchedule is the value of a schedule's key. Times are in milliseconds.
type storedSchedule struct {
	Rule rule  `json:"rule"`
	Next int64 `json:"next"`
}

type rule struct {
	Every    int64  `json:"every,omitempty"`
	Cron     string `json:"cron,omitempty"`
	TimeZone string `json:"timezone,omitempty"`
}

func (c *Client) readSchedule(ctx context.Context, key string) (s storedSchedule, version int64, err error) {
	reply, err := c.send(ctx, read("GETV", key).shared())
	state := keyState(reply)
	if state.Version != 0 && (json.Unmarshal(state.Value, &s) != nil || s.Next == 0) {
		err = invalid("the key %q holds something other than a schedule; delete it", key)
	}
	return s, state.Version, err
}

func (s Schedule) rule() (r rule, err error) {
	switch {
	case s.Name == "":
		return r, invalid("a schedule needs a Name")
	case s.Cron != "" && s.Every == 0:
		r = rule{Cron: cron.Portable(s.Cron), TimeZone: cmp.Or(s.TimeZone, "UTC")}
		_, err = r.next(time.Now().UnixMilli())
		return r, err
	case s.Cron != "" || s.Every <= 0:
		return r, invalid("the schedule %q needs either Cron, or Every of at least 1 ms", s.Name)
	case cmp.Or(s.TimeZone, "UTC") != "UTC":
		return r, invalid("Every has no time zone; for a local time of day, use Cron")
	}
	return rule{Every: (s.Every - 1).Milliseconds() + 1}, checkSetting("Every", s.Every)
}

// next returns the first time of the rule that is later than after.
func (r rule) next(after int64) (int64, error) {
	if r.Every > 0 {
		return (after/r.Every + 1) * r.Every, nil
	}
	if r.Cron == "" {
		return 0, invalid("another worker has set a rule that needs a newer client")
	}
	next, err := cron.Next(r.Cron, r.TimeZone, time.UnixMilli(after))
	if err != nil {
		return 0, invalid("%w", err)
	}
	return next.UnixMilli(), nil
}

func (r rule) isLocal() bool { return r.Cron != "" && cmp.Or(r.TimeZone, "UTC") != "UTC" }

// endOfRun returns the time up to which the job for due counts. A worker with other time-zone data may have
// stored due. If it is none of the own times, and the next one is the nearest, these are the same run.
func (r rule) endOfRun(due, now int64) int64 {
	const zonesDifferMs = 3 * 3_600_000
	end := max(now, due)
	if next, err := r.next(end); err == nil && r.isLocal() && next-due <= zonesDifferMs {
		if nearest, _ := r.next(due - (next - due) - 1); nearest == next {
			return next
		}
	}
	return end
}

func (t *Topic[T]) tickers(schedules []Schedule) (all []*ticker, err error) {
	for _, s := range schedules {
		k := &ticker{client: t.client, topic: t.name, task: t.task, Schedule: s}
		k.key, k.ticks.topic = beside(t.name, "schedule", s.Name), beside(t.name, "ticks", s.Name)
		if slices.ContainsFunc(all, func(other *ticker) bool { return other.Name == s.Name }) {
			return nil, invalid("two schedules have the name %q", s.Name)
		}
		if k.own, err = s.rule(); err != nil {
			return nil, err
		}
		if k.body, err = scheduledBody[T](t.codec(), s); err != nil {
			return nil, err
		}
		if err := checkBeside(t.name, k.ticks.topic+".dlq"); err != nil {
			return nil, err
		}
		all = append(all, k)
	}
	return all, nil
}

func scheduledBody[T any](c codec, s Schedule) (func(due time.Time) string, error) {
	if c.isTask && s.Body == nil {
		return nil, invalid("the schedule %q of a task needs a Body", s.Name)
	}
	planned := func(due time.Time) string {
		text := due.UTC().Format("2006-01-02T15:04:05.000-07:00")
		if isRaw[T](c) {
			return text
		}
		return `"` + text + `"`
	}
	if s.Body == nil && decodeBody(c, []byte(planned(time.Now())), new(T)) == nil {
		return planned, nil
	}
	body, ok := s.Body.(T)
	if !ok && s.Body != nil {
		return nil, invalid("the body of the schedule %q has type %T; expected %T", s.Name, s.Body, body)
	}
	stored, err := encodeBody(c, subject{use: asBody}, body)
	if len(stored) > bodyBytesMax {
		err = fmt.Errorf("%w: the body of the schedule %q exceeds the limit of 8 MiB", ErrTooLarge, s.Name)
	}
	return func(time.Time) string { return stored }, err
}
