package quorate

import (
	"cmp"
	"context"
	"iter"
	"time"

	"github.com/quorate/quorate/client/go/internal/wire"
)

// JobState says where a job is.
type JobState string

// The states of a job. Only [Handle.State] returns the last two.
const (
	JobReady   JobState = "ready"
	JobDelayed JobState = "delayed"
	JobLeased  JobState = "leased"
	JobDead    JobState = "dead"
	JobDone    JobState = "done" // It has a result, or the history says so.
	JobGone    JobState = "gone" // There is no job, and nothing says that it is done.
)

// JobInfo describes a job that the cluster has.
type JobInfo struct {
	ID       int64
	State    JobState
	Failures int
	Reason   string // Of the last failure. The first line is a summary.
	Age      time.Duration
	Key      string
	Priority int
	Headers  map[string]string
	Body     []byte // Not decoded, because a wrong body may be why the job is dead.
	Tenant   string
	WaitsFor string // Why a ready or delayed job does not run, such as "key".
	Name     string
	Worker   string // The host and process that have a leased job, as host:pid.

	PublishedAt time.Time
	ParentGone  bool // The job is a child whose parent has ended or was removed.
	Unread      int  // The messages in its inbox.

	InboxClosed bool // See [ReceiveOrClose].
	// NoRedrive says why a retry of all dead letters leaves this one: "unread", "caught" or "cancelled".
	NoRedrive string
}

func jobInfo(reply any) JobInfo {
	row := wire.As[wire.Map](reply)
	return JobInfo{
		ID:       row.Int("first_id"),
		State:    JobState(row.Text("state")),
		Failures: int(row.Int("failures")),
		Reason:   row.Text("reason"),
		Age:      fromMillis(row.Int("age")),
		Key:      row.Text("key"),
		Priority: int(row.Int("priority")),
		Headers:  headersIn(row),
		Body:     wire.As[[]byte](row.Get("body")),
		Tenant:   row.Text("tenant"),
		WaitsFor: row.Text("waits_for"),
		Name:     row.Text("name"),
		Worker:   row.Text("worker"),

		PublishedAt: timeIn(row, "published_at"),
		ParentGone:  row.Int("parent_gone") == 1,
		Unread:      int(row.Int("unread")),
		NoRedrive:   row.Text("no_redrive"),
		InboxClosed: row.Int("inbox_closed") == 1,
	}
}

// Job describes a job, also a dead letter. It returns [ErrNotFound] for one that is done or gone.
func (t *Topic[T]) Job(ctx context.Context, id int64) (JobInfo, error) {
	reply, err := t.client.send(ctx, read("QGET", t.name, decimal(id)))
	if err != nil || reply == nil {
		return JobInfo{}, cmp.Or(err, ErrNotFound)
	}
	return jobInfo(reply), nil
}

// Jobs yields the jobs in a state, or with "" all that are in the topic. An error is the last
// element.
func (t *Topic[T]) Jobs(ctx context.Context, state JobState) iter.Seq2[JobInfo, error] {
	return t.Search(ctx, JobFilter{State: state})
}

// JobFilter selects jobs. An empty field selects all. For one tenant, use [Topic.SearchTenant].
type JobFilter struct {
	State  JobState // Only JobDead finds the jobs in the topic for dead letters.
	Group  string
	Tenant string
	Key    string
	// Contains is a text in the body or the reason. Case does not matter.
	Contains string
}

// Search yields the jobs that match, the oldest first. An error is the last element.
func (t *Topic[T]) Search(ctx context.Context, f JobFilter) iter.Seq2[JobInfo, error] {
	return pages(ctx, t.client, jobInfo, func(cursor string) *request {
		words := with(source{t.name, f.Group}.command("PEEK", "CURSOR", cursor), f.State != "", "STATE", string(f.State))
		words = with(words, f.Tenant != "", "TENANT", f.Tenant)
		words = with(words, f.Key != "", "KEY", f.Key)
		return read(with(words, f.Contains != "", "CONTAINS", f.Contains)...)
	})
}
