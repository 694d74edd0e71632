package quorate

// Finding jobs by their names, and what has happened to them.

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"time"

	"github.com/quorate/quorate/client/go/internal/wire"
)

// An error that is already certain waits at most this long for the history to explain it.
const explainWithin = 3 * time.Second

// Outcome says what a [JobEvent] is about.
type Outcome string

// The outcomes of a job in a group. Only the first one does not end it there.
const (
	OutcomeFailed  Outcome = "failed" // It will run again. The last failure is OutcomeDead instead.
	OutcomeDone    Outcome = "done"
	OutcomeDead    Outcome = "dead"
	OutcomeRemoved Outcome = "removed"
	OutcomeExpired Outcome = "expired"
)

// JobEvent is a failure or the end of a job in one group. A field that does not apply is zero.
type JobEvent struct {
	Outcome           Outcome
	FirstID           int64 // The id that Publish has returned.
	Name, Tenant, Key string
	Group             string
	Attempt           int    // The job's latest delivery, or 0 if it had none.
	Worker            string // The host and process that had the job, as host:pid.
	Reason            string // Of the failure. The first line is a summary.

	PublishedAt time.Time
	StartedAt   time.Time // When the worker got the job.
	EndedAt     time.Time

	// An event with OutcomeFailed lacks the fields from here on.

	// Headers and Body are nil if they exceed 16 KiB together, or without the right to read DLQ.
	Headers map[string]string
	Body    []byte // Not decoded, because a wrong body may be why the job is dead.
	Size    int    // Of the body, also if that is nil.
	Parent  *JobParent
	Steps   int        // The number of the job's steps, waits and children.
	Entries []JobEntry // As many of these as fit into 64 KiB.
	DLQ     string     // The topic to which a dead letter has moved.
	Unread  int        // The messages in the job's inbox that it has not received.

	// Result is what the handler has returned, in the stored form, such as `json:42`. It needs a task of
	// [DefineTask], or [WorkOptions.ResultsInHistory]. Above 64 KiB, it is nil, and ResultTooLarge is set.
	Result         []byte
	ResultTooLarge bool
}

// JobParent is the job that has spawned a child.
type JobParent struct {
	Topic string
	ID    int64
	Name  string // The name that the child had in [Task.Spawn].
}

// JobEntry is a step, a wait or a child, as it was at the end of its job.
type JobEntry struct {
	Kind  string // "step", "signal", "sleep", "child", "message" or "receive".
	Name  string
	State string    // "open", "done", "failed" or "timeout".
	Value []byte    // The first KiB of what was stored, such as `json:42` or `error:no truck`.
	Size  int       // Of the whole value.
	Topic string    // Of a child.
	ID    int64     // Of a child.
	At    time.Time // When it got its state.

	InboxClosed bool // A receive has closed the inbox, or has found it closed.

	bodyCRC uint32 // Of a child.
	hasCRC  bool   // Entries from before level 9 have none.
}

// HistoryFilter selects events. A zero field selects all.
type HistoryFilter struct {
	Job               int64 // An id that Publish has returned.
	Name, Tenant, Key string
	Outcome           Outcome
	// Contains is a text in the body, the reason or the result. Case does not matter.
	Contains string
	// An event matches if its EndedAt is at or after Since, and before Until.
	Since, Until time.Time
}

// History yields the events that match, the newest first. An error is the last element. A topic has
// events only while [TopicSettings.History] is set.
func (t *Topic[T]) History(ctx context.Context, f HistoryFilter) iter.Seq2[JobEvent, error] {
	if err := cmp.Or(checkTime("Since", f.Since), checkTime("Until", f.Until)); err != nil {
		return failing[JobEvent](err)
	}
	options := with(nil, f.Job != 0, "JOB", decimal(f.Job))
	options = with(options, f.Name != "", "NAME", f.Name)
	options = with(options, f.Tenant != "", "TENANT", f.Tenant)
	options = with(options, f.Key != "", "KEY", f.Key)
	options = with(options, f.Outcome != "", "OUTCOME", string(f.Outcome))
	options = with(options, f.Contains != "", "CONTAINS", f.Contains)
	options = with(options, !f.Since.IsZero(), "SINCE", unixMsFrom(f.Since))
	options = with(options, !f.Until.IsZero(), "UNTIL", unixMsFrom(f.Until))
	return t.client.events(ctx, t.name, options...)
}

// History is like [Topic.History], for the events of this job.
func (h *Handle[R]) History(ctx context.Context) iter.Seq2[JobEvent, error] {
	return h.client.events(ctx, h.topic, "JOB", decimal(h.id))
}

// Find returns the handle of the job that holds a [PublishOptions.Name], or else of the newest one
// with this name in the history. If there is none, it returns [ErrNotFound].
func (t *Task[T, R]) Find(ctx context.Context, name string) (*Handle[R], error) {
	if name == "" {
		return nil, invalid("the name of the job is empty")
	}
	id, err := call[int64](ctx, t.client, read("QFIND", t.name, name))
	if err == nil && id == 0 {
		var event JobEvent
		event, err = t.client.newestEvent(ctx, t.name, "NAME", name)
		id = event.FirstID
	}
	if err != nil || id == 0 {
		return nil, cmp.Or(err, ErrNotFound)
	}
	return t.Handle(id), nil
}

// Find is like [Task.Find], for a topic whose type of result is not known.
func (t *Topic[T]) Find(ctx context.Context, name string) (*Handle[any], error) {
	return (&Task[T, any]{*t}).Find(ctx, name)
}

// resultInHistory is for a job that has ended, and whose result has no key.
func (h *Handle[R]) resultInHistory(ctx context.Context) (result []byte, err error) {
	const noResult = "its result has expired or was never stored"
	why := noResult
	for event, err := range h.client.events(ctx, h.topic, "JOB", decimal(h.id), "OUTCOME", string(OutcomeDone)) {
		switch {
		case isTransient(err), err != nil && codeOf(err) == "": // The result may exist.
			return nil, err
		case codeOf(err) == "NOPERM" && !h.mayLackHistory(err):
			return nil, err
		case event.Result != nil: // Of several groups, the first one counts, and its event comes last.
			result = event.Result
		case event.ResultTooLarge:
			why = "its result has expired, and was too large for the history, which keeps up to 65536 bytes"
		}
	}
	if result == nil {
		err = h.gone(ctx, "was removed, has expired or is unknown, or "+noResult, ", but "+why)
	}
	return result, err
}

// gone says how the job has ended. Without a history that it can read, there is only the guess.
func (h *Handle[R]) gone(ctx context.Context, guess, ifDone string) error {
	ctx, cancel := context.WithTimeout(ctx, explainWithin)
	defer cancel()
	// As in State, a job that one group has done is done, whatever another did later.
	event, err := h.newestEvent(ctx, "OUTCOME", string(OutcomeDone))
	if err == nil && event.FirstID == 0 {
		event, _ = h.newestEvent(ctx)
	}
	why, at := guess, event.EndedAt.UTC().Format(time.DateTime+" UTC")
	switch event.Outcome {
	case OutcomeDone:
		why = "was done at " + at + ifDone
	case OutcomeDead:
		why = "became a dead letter at " + at + ", which is no longer there"
	case OutcomeRemoved:
		why = "was removed at " + at
	case OutcomeExpired:
		why = "expired at " + at
	}
	return fmt.Errorf("%w: job %d of %q %s", ErrNotFound, h.id, h.topic, why)
}

// newestEvent finds none for a user who may not read the history.
func (h *Handle[R]) newestEvent(ctx context.Context, options ...string) (event JobEvent, err error) {
	event, err = h.client.newestEvent(ctx, h.topic, append(options, "JOB", decimal(h.id))...)
	if h.mayLackHistory(err) {
		return JobEvent{}, nil
	}
	return event, err
}

// newestEvent returns the zero event if none matches.
func (c *Client) newestEvent(ctx context.Context, topic string, options ...string) (JobEvent, error) {
	for event, err := range c.events(ctx, topic, append(options, "COUNT", "1", "MAXBODY", "0")...) {
		return event, err
	}
	return JobEvent{}, nil
}

func (c *Client) events(ctx context.Context, topic string, options ...string) iter.Seq2[JobEvent, error] {
	return pages(ctx, c, jobEvent, func(cursor string) *request {
		return read(append([]string{"QHISTORY", topic, "CURSOR", cursor}, options...)...)
	})
}

func jobEvent(reply any) JobEvent {
	row := wire.As[wire.Map](reply)
	event := JobEvent{
		Outcome:     Outcome(row.Text("outcome")),
		FirstID:     row.Int("first_id"),
		Name:        row.Text("name"),
		Tenant:      row.Text("tenant"),
		Key:         row.Text("key"),
		Group:       row.Text("group"),
		Attempt:     int(row.Int("attempt")),
		Worker:      row.Text("worker"),
		Reason:      row.Text("reason"),
		PublishedAt: timeIn(row, "published_at"),
		StartedAt:   timeIn(row, "started_at"),
		EndedAt:     timeIn(row, "ended_at"),
		Headers:     headersIn(row),
		Body:        wire.As[[]byte](row.Get("body")),
		Size:        int(row.Int("size")),
		Steps:       int(row.Int("steps")),
		DLQ:         row.Text("dlq"),
		Unread:      int(row.Int("unread")),

		Result:         wire.As[[]byte](row.Get("result")),
		ResultTooLarge: row.Int("result_too_large") == 1,
	}
	if parent, ok := row.Get("parent").(wire.Map); ok {
		event.Parent = &JobParent{Topic: parent.Text("topic"), ID: parent.Int("id"), Name: parent.Text("name")}
	}
	for _, entry := range wire.As[[]any](row.Get("entries")) {
		event.Entries = append(event.Entries, jobEntry(entry))
	}
	return event
}

func jobEntry(reply any) JobEntry {
	row := wire.As[wire.Map](reply)
	return JobEntry{
		Kind:  row.Text("kind"),
		Name:  cmp.Or(row.Text("name"), row.Text("label")),
		State: row.Text("state"),
		Value: wire.As[[]byte](row.Get("value")),
		Size:  int(row.Int("size")),
		Topic: row.Text("topic"),
		ID:    row.Int("id"),
		At:    timeIn(row, "at"),

		InboxClosed: row.Int("closed") == 1,
		bodyCRC:     uint32(row.Int("body_crc")),
		hasCRC:      row.Get("body_crc") != nil,
	}
}

func timeIn(row wire.Map, field string) time.Time {
	if unixMs, ok := row.Get(field).(int64); ok {
		return time.UnixMilli(unixMs)
	}
	return time.Time{}
}

func historyWords(events int, lifetime time.Duration) ([]string, error) {
	switch err := checkSetting("HistoryFor", lifetime); {
	case err != nil:
		return nil, err
	case events == 0 && lifetime == 0:
		return nil, nil
	case events == -1 && lifetime == 0:
		return []string{"HISTORY", "OFF"}, nil
	case events > 0 && lifetime > 0:
		return []string{"HISTORY", decimal(events), millis(lifetime)}, nil
	}
	return nil, invalid("History is %d and HistoryFor is %v; set both, such as 100_000 and 24*time.Hour, "+
		"or only History to -1, which deletes the history", events, lifetime)
}

// mayLackHistory reports a missing right that does no harm. The result of a task would seem to be lost.
func (h *Handle[R]) mayLackHistory(err error) bool {
	return codeOf(err) == "NOPERM" && (h.task == nil || !h.task.hasHistory)
}
