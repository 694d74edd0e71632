package quorate_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	quorate "github.com/quorate/quorate/client/go"
)

// The key of the schedule gets what a worker stores whose data put the zone an hour off.
func TestWorkersWithOtherTimeZoneDataRunADailyJobOnce(t *testing.T) {
	q, _ := onSharedNode(t)
	const zone = "Asia/Tokyo"
	now := time.Now().In(must(time.LoadLocation(zone))).Truncate(time.Minute)
	for _, it := range []struct {
		own, stored, wantNext time.Time
		wantJobs              int64
	}{
		{own: now.Add(time.Hour), stored: now, wantNext: now.Add(25 * time.Hour), wantJobs: 1},
		{own: now.Add(time.Hour), stored: now.Add(day), wantNext: now.Add(day)},
	} {
		name, cron := newTopic(t), fmt.Sprintf("%d %d * * *", it.own.Minute(), it.own.Hour())
		topic := quorate.NewTopic[int](q, name)
		is(t, topic.Pause(ctx), nil)
		stored := fmt.Appendf(nil, `{"rule": {"cron": %q, "timezone": %q}, "next": %d}`, cron, zone, it.stored.UnixMilli())
		is(t, q.Set(ctx, name+":schedule:daily", stored, nil), nil)
		schedules := []quorate.Schedule{{Name: "daily", Cron: cron, TimeZone: zone}}
		background(t, func(ctx context.Context) error {
			return topic.Work(ctx, pass, &quorate.WorkOptions{Schedules: schedules})
		})
		ticks := name + ":ticks:daily"
		eventually(t, func() bool {
			return field(q, "QINFO", ticks, "delayed") == 1 && field(q, "QINFO", ticks, "waiting") == 1
		})
		equal(t, must(topic.Schedules(ctx))[0].Next.UnixMilli(), it.wantNext.UnixMilli())
		equal(t, field(q, "QINFO", name, "messages"), it.wantJobs)
	}
}
