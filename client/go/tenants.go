package quorate

import (
	"cmp"
	"context"
	"iter"
	"time"

	"github.com/quorate/quorate/client/go/internal/wire"
)

// TenantSettings are the limits of a tenant, which each group counts on its own. A zero field leaves
// its setting. Any other value replaces the default, also -1, which means no limit.
type TenantSettings struct {
	// Rate limits its deliveries in any time of RatePer, by default 1 s.
	Rate    int
	RatePer time.Duration
	// MaxLeased limits its jobs that all workers have together.
	MaxLeased int
	// MaxLength makes publishing for this tenant fail with ErrFull.
	MaxLength int
	// Reset first forgets the tenant's own limits.
	Reset bool
}

// ConfigureTenant changes the limits of a tenant. The tenant "*" stands for the defaults, which
// apply to each tenant separately.
func (t *Topic[T]) ConfigureTenant(ctx context.Context, tenant string, s TenantSettings) error {
	words, err := throttleWords(s.Rate, s.RatePer, s.MaxLeased)
	words = with(words, s.MaxLength == -1, "MAXLEN", "OFF")
	words = with(words, s.MaxLength != -1 && s.MaxLength != 0, "MAXLEN", decimal(s.MaxLength))
	if words = with(words, s.Reset, "RESET"); err != nil || len(words) == 0 {
		return err
	}
	return t.change(ctx, append([]string{"QSET", t.name, "TENANT", tenant}, words...)...)
}

func throttleWords(rate int, per time.Duration, maxLeased int) ([]string, error) {
	if per != 0 && rate == 0 {
		return nil, invalid("RatePer needs Rate")
	}
	if err := checkSetting("RatePer", per); err != nil {
		return nil, err
	}
	if min(rate, maxLeased) < -1 {
		return nil, invalid("Rate or MaxLeased is below -1; use -1 to remove the limit")
	}
	words := with(nil, rate > 0, "RATE", decimal(rate), millis(cmp.Or(per, time.Second)))
	words = with(words, rate < 0, "RATE", "OFF")
	words = with(words, maxLeased > 0, "MAXLEASED", decimal(maxLeased))
	return with(words, maxLeased < 0, "MAXLEASED", "OFF"), nil
}

// PauseTenant stops the deliveries of one tenant to all groups. Publishing and running jobs go on.
func (t *Topic[T]) PauseTenant(ctx context.Context, tenant string) error {
	return t.change(ctx, "QPAUSE", t.name, "TENANT", tenant)
}

// ResumeTenant ends the pause of a tenant.
func (t *Topic[T]) ResumeTenant(ctx context.Context, tenant string) error {
	return t.change(ctx, "QRESUME", t.name, "TENANT", tenant)
}

// SearchTenant is like [Topic.Search] for one tenant, which replaces that of the filter.
// An empty tenant is an error, so a loop that removes jobs cannot reach those of all tenants.
func (t *Topic[T]) SearchTenant(ctx context.Context, tenant string, f JobFilter) iter.Seq2[JobInfo, error] {
	if tenant == "" {
		return func(yield func(JobInfo, error) bool) { yield(JobInfo{}, invalid("the tenant is empty")) }
	}
	f.Tenant = tenant
	return t.Search(ctx, f)
}

// TenantInfo describes a tenant in one consumer group. A limit that does not apply is 0.
type TenantInfo struct {
	Tenant                 string
	Ready, Delayed, Leased int
	Age                    time.Duration // For how long its oldest ready job has been ready.
	Rate                   int
	RatePer                time.Duration
	MaxLeased, MaxLength   int
	HeldBy                 string // "pause", "rate" or "maxleased" while it gets no further delivery.
}

// Tenants yields the tenants that have jobs, limits or a pause, by name. The group "" is the default
// one. An error is the last element.
func (t *Topic[T]) Tenants(ctx context.Context, group string) iter.Seq2[TenantInfo, error] {
	return pages(ctx, t.client, tenantInfo, func(cursor string) *request {
		return read(source{t.name, group}.command("QTENANTS", "CURSOR", cursor)...)
	})
}

func tenantInfo(reply any) TenantInfo {
	row := wire.As[wire.Map](reply)
	return TenantInfo{
		Tenant:    row.Text("tenant"),
		Ready:     int(row.Int("ready")),
		Delayed:   int(row.Int("delayed")),
		Leased:    int(row.Int("leased")),
		Age:       fromMillis(row.Int("age")),
		Rate:      int(wire.As[int64](wire.At(row.Get("rate"), 0))),
		RatePer:   fromMillis(wire.As[int64](wire.At(row.Get("rate"), 1))),
		MaxLeased: int(row.Int("maxleased")),
		MaxLength: int(row.Int("maxlen")),
		HeldBy:    row.Text("held_by"),
	}
}
