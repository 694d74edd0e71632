package quorate_test

import (
	"context"
	"fmt"
	"maps"
	"os"
	"testing"

	quorate "github.com/quorate/quorate/client/go"
)

// tests/libraries/apps has the scenarios for apps.
func TestTwoWorkersOfAClientHaveTheirOwnSlots(t *testing.T) {
	q := client(t)
	me := fmt.Sprintf("%s:%d", must(os.Hostname()), os.Getpid())
	untilSlots := func(expected map[string]int64) {
		t.Helper()
		eventually(t, func() bool {
			found := map[string]int64{}
			for _, row := range must(q.Do(ctx, "QWORKERS", "CURSOR", 0)).([]any)[1].([]any) {
				fields := row.(map[string]any)
				if slots, serves := fields["slots"].(int64); serves {
					found[fmt.Sprintf("%s", fields["worker"])] = slots
				}
			}
			return maps.Equal(found, expected)
		})
	}
	start := func(options *quorate.WorkOptions) func() error {
		return background(t, func(ctx context.Context) error {
			return quorate.NewTopic[int](q, "jobs").Work(ctx, func(context.Context, *job) error { return nil }, options)
		})
	}
	must(q.Do(ctx, "GROUPADD", "jobs", "audit"))
	stopFirst := start(&quorate.WorkOptions{Group: "audit", Concurrency: 1})
	untilSlots(map[string]int64{me: 1})
	stopSecond := start(&quorate.WorkOptions{Concurrency: 3})
	untilSlots(map[string]int64{me: 1, me + "#2": 3})
	is(t, stopFirst(), nil)
	untilSlots(map[string]int64{me + "#2": 3})
	is(t, stopSecond(), nil)
	untilSlots(nil)
	start(&quorate.WorkOptions{Concurrency: 2})
	untilSlots(map[string]int64{me: 2})
}
