package rules

import (
	"iter"
	"slices"
	"time"

	"github.com/quorate/quorate/client/go/internal/wire"
)

const (
	IDsMax      = 1024 // The jobs that one FETCH, ACK or QWAIT can have.
	PrefetchMax = 512
	quickJob    = 50 * time.Millisecond
	recent      = 100 * time.Millisecond
	// A batch can bring a worker a slow job beyond the share of its tenant. After a slow job, the worker
	// fetches nothing ahead for so many times as long, so that such jobs take little of its time.
	pausePerSlowTime = 20
	quickTenantsMax  = 1024
)

// Job is a running job. The jobs without a tenant count as one tenant.
type Job struct {
	Tenant  string
	BegunAt time.Time
}

// Prefetch decides how many jobs a worker fetches ahead, and when such a job may begin.
//
// A worker fetches ahead as many jobs as it has ended quickly in the last 100 ms. It fetches none
// under a RATE or MAXLEASED, of the topic or of a tenant. These count deliveries, so jobs that wait
// here would later begin faster than the rate, or would use the places of idle workers.
//
// Among tenants, the slow jobs of each batch would fill the handlers. So two more rules apply:
//   - The worker fetches nothing ahead while a slow job runs, and for some time after it.
//   - A job that was fetched ahead begins beside another one of its tenant only if this tenant has
//     just ended a quick job.
type Prefetch struct {
	Running        iter.Seq[Job]
	HasTenants     bool
	quickEnds      []time.Time          // The oldest comes first.
	quickTenants   map[string]time.Time // When each tenant has last ended a quick job.
	pausedUntil    time.Time
	unlimitedUntil time.Time
	askLimitsAt    time.Time
	isAsking       bool
}

// Limits is what a worker learns from QINFO.
type Limits struct{ HasLimit, HasTenants bool }

// LimitsIn reads a reply to QINFO.
func LimitsIn(info wire.Map, group string) *Limits {
	isSet := func(limit string) bool { return info.Get(limit) != nil }
	hasLimit := slices.ContainsFunc([]string{"rate", "maxleased", "tenant_rate", "tenant_maxleased"}, isSet)
	if info.Int("tenants") == 0 {
		return &Limits{HasLimit: hasLimit}
	}
	if info.Int("tenants_with_rate") > 0 {
		hasLimit = true
	}
	for _, row := range wire.As[[]any](info.Get("groups")) {
		if g := wire.As[wire.Map](row); g.Text("group") == group && g.Int("tenants_with_maxleased") > 0 {
			hasLimit = true
		}
	}
	return &Limits{HasLimit: hasLimit, HasTenants: true}
}

// ShouldAskLimits reports whether to send QINFO now. NoteLimits must then follow.
func (p *Prefetch) ShouldAskLimits(now time.Time) bool {
	if p.isAsking || now.Before(p.askLimitsAt) {
		return false
	}
	p.isAsking = p.countWithoutLimits(now) > 0
	return p.isAsking
}

// NoteLimits takes nil if QINFO has failed.
func (p *Prefetch) NoteLimits(limits *Limits, now time.Time) {
	p.isAsking, p.askLimitsAt = false, now.Add(time.Second)
	if limits != nil {
		p.HasTenants, p.unlimitedUntil = limits.HasTenants, now.Add(2*time.Second)
		if limits.HasLimit {
			p.unlimitedUntil = now
		}
	}
}

// NoteEnd notes the end of a job.
func (p *Prefetch) NoteEnd(job Job, now time.Time) {
	if duration := now.Sub(job.BegunAt); duration >= quickJob {
		p.pausedUntil = now.Add(max(duration*pausePerSlowTime, p.pausedUntil.Sub(now)))
		return
	}
	p.quickEnds = append(p.quickEnds[max(len(p.quickEnds)+1-PrefetchMax, 0):], now)
	if p.HasTenants {
		if p.quickTenants == nil || len(p.quickTenants) >= quickTenantsMax {
			p.quickTenants = map[string]time.Time{}
		}
		p.quickTenants[job.Tenant] = now
	}
}

// Count returns how many jobs to fetch ahead.
func (p *Prefetch) Count(now time.Time) int {
	if !now.Before(p.unlimitedUntil) {
		return 0
	}
	return p.countWithoutLimits(now)
}

func (p *Prefetch) countWithoutLimits(now time.Time) int {
	for len(p.quickEnds) > 0 && now.Sub(p.quickEnds[0]) > recent {
		p.quickEnds = p.quickEnds[1:]
	}
	if p.HasTenants && p.hasSlowJobs(now) {
		return 0
	}
	return len(p.quickEnds)
}

func (p *Prefetch) hasSlowJobs(now time.Time) bool {
	from := p.slowFrom(func(Job) bool { return true })
	return now.Before(p.pausedUntil) || !from.IsZero() && !now.Before(from)
}

// HeldUntil returns the zero time if a job that was fetched ahead may begin. Otherwise it waits for a
// running job of its tenant, which is slow from the returned time on.
func (p *Prefetch) HeldUntil(tenant string, now time.Time) time.Time {
	if !p.HasTenants || now.Sub(p.quickTenants[tenant]) < recent {
		return time.Time{}
	}
	return p.slowFrom(func(job Job) bool { return job.Tenant == tenant })
}

// slowFrom returns when the oldest running job that matches becomes slow, or the zero time.
func (p *Prefetch) slowFrom(matches func(Job) bool) (first time.Time) {
	for job := range p.Running {
		if at := job.BegunAt.Add(quickJob); matches(job) && (first.IsZero() || at.Before(first)) {
			first = at
		}
	}
	return first
}

// FetchCount returns the COUNT of the next FETCH. It is 0 while half of the jobs ahead are left.
func FetchCount(free, ready, ahead int) int {
	if ready >= free+(ahead+1)/2 {
		return 0
	}
	return min(min(free, IDsMax)+ahead-ready, IDsMax)
}
