package quorate_test

import (
	"context"
	"fmt"
	"iter"
	"sync/atomic"
	"testing"
	"time"

	quorate "github.com/quorate/quorate/client/go"
)

func collect[T, U any](items iter.Seq2[T, error], pick func(T) U) (picked []U) {
	for item, err := range items {
		picked = append(picked, pick(must(item, err)))
	}
	return picked
}

func TestLimitsAndPausesShowInTheListOfTenantsAtLevel4(t *testing.T) {
	topic := quorate.NewTopic[int](client(t), "jobs")
	list := func() []string {
		return collect(topic.Tenants(ctx, ""), func(it quorate.TenantInfo) string {
			return fmt.Sprint(it.Tenant, ": ", it.Ready, it.Rate, it.RatePer, it.MaxLeased, it.MaxLength, it.HeldBy)
		})
	}
	defaults := quorate.TenantSettings{MaxLeased: 5, Rate: 100, RatePer: time.Minute, MaxLength: 1}
	is(t, topic.ConfigureTenant(ctx, "*", defaults), nil)
	is(t, topic.ConfigureTenant(ctx, "b", quorate.TenantSettings{MaxLeased: 50, Rate: -1, MaxLength: -1}), nil)
	says(t, topic.ConfigureTenant(ctx, "b", quorate.TenantSettings{MaxLength: -2}), "MAXLEN")
	is(t, topic.PauseTenant(ctx, "a"), nil)
	id := must(topic.Publish(ctx, 1, &quorate.PublishOptions{Tenant: "a"}))
	is(t, errOf(topic.Publish(ctx, 1, &quorate.PublishOptions{Tenant: "a"})), quorate.ErrFull, "tenant 'a'")
	equal(t, list(), []string{"a: 1 100 1m0s 5 1pause", "b: 0 0 0s 50 0"})
	is(t, topic.Work(ctx, func(context.Context, *quorate.Job[int]) error { return nil }, &quorate.WorkOptions{UntilEmpty: true}), nil)
	info := must(topic.Job(ctx, id))
	equal(t, info.Tenant+" "+info.WaitsFor, "a tenant_pause")
	is(t, topic.ResumeTenant(ctx, "a"), nil)
	is(t, topic.ConfigureTenant(ctx, "b", quorate.TenantSettings{Reset: true}), nil)
	equal(t, list(), []string{"a: 1 100 1m0s 5 1"})
}

func TestJobsAreFoundAtLevel4(t *testing.T) {
	topic := quorate.NewTopic[int](client(t), "jobs")
	for order := range 300 {
		options := &quorate.PublishOptions{Tenant: fmt.Sprint(order % 3), Key: fmt.Sprint("o", order%100)}
		must(topic.Publish(ctx, order, options))
	}
	for filter, expected := range map[quorate.JobFilter][]string{
		{Key: "o7"}:              {"7", "107", "207"},
		{Tenant: "2", Key: "o7"}: {"107"},
		{Contains: "277"}:        {"277"},
	} {
		equal(t, collect(topic.Search(ctx, filter), func(job quorate.JobInfo) string { return string(job.Body) }), expected)
	}
}

func TestHangingJobsKeepOnlyTheirShareOfTheHandlersAtLevel4(t *testing.T) {
	topic := quorate.NewTopic[int](client(t), "jobs")
	for at := range 320 {
		must(topic.Publish(ctx, at, &quorate.PublishOptions{Tenant: fmt.Sprint("slow=", at < 20)}))
	}
	var slow, quick, slowBefore atomic.Int64
	released := make(chan struct{})
	handler := func(_ context.Context, j *quorate.Job[int]) error {
		if j.Tenant == "slow=true" {
			slow.Add(1)
			<-released
		} else if quick.Add(1) == 290 {
			slowBefore.Store(slow.Load())
			close(released)
		}
		return nil
	}
	is(t, topic.Work(ctx, handler, &quorate.WorkOptions{Concurrency: 4, UntilEmpty: true}), nil)
	equal(t, slowBefore.Load(), 2)
}
