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

func TestLimitsAndPausesShowInTheListOfTenants(t *testing.T) {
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

func TestJobsAreFound(t *testing.T) {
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

func TestASearchForAnEmptyTenantFindsNoJobOfOthers(t *testing.T) {
	topic := quorate.NewTopic[int](client(t), "jobs")
	for body, tenant := range []string{"acme", "other", ""} {
		must(topic.Publish(ctx, body, &quorate.PublishOptions{Tenant: tenant}))
	}
	body := func(job quorate.JobInfo) string { return string(job.Body) }
	equal(t, collect(topic.SearchTenant(ctx, "acme", quorate.JobFilter{}), body), []string{"0"})
	equal(t, len(collect(topic.SearchTenant(ctx, "acme", quorate.JobFilter{State: quorate.JobDead}), body)), 0)
	var errs []error
	for _, err := range topic.SearchTenant(ctx, "", quorate.JobFilter{}) {
		errs = append(errs, err)
	}
	equal(t, len(errs), 1)
	is(t, errs[0], quorate.ErrInvalid, "tenant is empty")
}

func TestHangingJobsKeepOnlyTheirShareOfTheHandlers(t *testing.T) {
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

func publishEach(q *quorate.Client, count int, options func(int) quorate.PublishOptions) *quorate.Topic[int] {
	topic := quorate.NewTopic[int](q, "jobs")
	var tx quorate.Tx
	for i := range count {
		each := options(i)
		topic.PublishTx(ctx, &tx, i, &each)
	}
	must(q.Commit(ctx, &tx))
	return topic
}

// jobsAhead returns how many jobs a worker has fetched ahead when its 30th job turns out to be slow.
func jobsAhead(t *testing.T, q *quorate.Client) (ahead int64) {
	ready := func() int64 { return field(q, "QINFO", "jobs", "ready") }
	others, jobs, failures := ready(), 0, 0
	topic := publishEach(q, 60, func(i int) quorate.PublishOptions { return quorate.PublishOptions{Tenant: fmt.Sprint(i % 2)} })
	is(t, topic.Work(ctx, func(_ context.Context, j *job) error {
		failures += j.Failures
		if jobs++; jobs == 30 {
			ahead = others + 30 - ready()
			eventually(t, func() bool { return ready() == others+30 })
		}
		return nil
	}, untilEmpty), nil)
	equal(t, []int{jobs, failures}, []int{60, 0})
	return ahead
}

func TestQuickJobsOfTenantsAreFetchedAheadAndGoBackBehindASlowOne(t *testing.T) {
	q := client(t)
	topic := quorate.NewTopic[int](q, "jobs")
	is(t, topic.ConfigureTenant(ctx, "idle", quorate.TenantSettings{MaxLeased: 1}), nil)
	is(t, topic.PauseTenant(ctx, "paused"), nil)
	must(topic.Publish(ctx, 0, &quorate.PublishOptions{Tenant: "paused"}))
	// On a busy machine, an empty job can be slow.
	eventually(t, func() bool { return jobsAhead(t, q) > 0 })
}

func TestNoPrefetchUnderTheLimitOfATenant(t *testing.T) {
	q := client(t)
	topic := quorate.NewTopic[int](q, "jobs")
	for tenant, limit := range map[string]quorate.TenantSettings{"idle": {Rate: 1000, RatePer: time.Minute}, "0": {MaxLeased: 50}} {
		is(t, topic.ConfigureTenant(ctx, tenant, limit), nil)
		equal(t, jobsAhead(t, q), 0)
		is(t, topic.ConfigureTenant(ctx, tenant, quorate.TenantSettings{Reset: true}), nil)
	}
}

func TestKeysKeepTheirOrderAmongTenants(t *testing.T) {
	topic := publishEach(client(t), 200, func(i int) quorate.PublishOptions {
		return quorate.PublishOptions{Tenant: fmt.Sprint(i % 2), Key: fmt.Sprint("k", i%20)}
	})
	var rounds [20]atomic.Int64
	is(t, topic.Work(ctx, func(_ context.Context, j *job) error {
		if round := rounds[j.Body%20].Add(1) - 1; round != int64(j.Body/20) {
			t.Errorf("job %d runs in round %d of its key", j.Body, round)
		}
		return nil
	}, &quorate.WorkOptions{Concurrency: 4, UntilEmpty: true}), nil)
}

func TestHangingJobsOfANewcomerDoNotTakeAllHandlers(t *testing.T) {
	topic := publishEach(client(t), 400, func(int) quorate.PublishOptions { return quorate.PublishOptions{Tenant: "quick"} })
	var quick atomic.Int64
	handler := func(ctx context.Context, j *job) error {
		if j.Tenant == "slow" {
			<-ctx.Done()
		} else if quick.Add(1) == 30 {
			for range 8 {
				topic.PublishTx(ctx, j.Tx(), 0, &quorate.PublishOptions{Tenant: "slow"})
			}
		}
		return nil
	}
	background(t, func(ctx context.Context) error {
		return topic.Work(ctx, handler, &quorate.WorkOptions{Concurrency: 4, Grace: -1})
	})
	eventually(t, func() bool { return quick.Load() == 400 })
}
