package quorate

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/quorate/quorate/client/go/internal/wire"
)

// Topic is a queue of jobs whose bodies have the type T. A []byte is stored as it is, and any other
// type as JSON. In an `any`, an integer from 2^53 on is an [encoding/json.Number], and any other number a float64.
//
// A body, result, progress, signal or value of a step is refused if it would not come back equal from its JSON,
// such as a string that is no UTF-8, or a struct with data in an unexported field; give that the tag `json:"-"`.
// The caller gets [ErrInvalid]; a step or a result makes its job a dead letter.
type Topic[T any] struct {
	client *Client
	name   string
	task   *topicSetup // It is nil unless the topic comes from DefineTask.
}

func (t *Topic[T]) codec() codec { return codec{isTask: t.task != nil} }

// NewTopic returns a topic. It sends nothing, because topics need not be created.
func NewTopic[T any](client *Client, name string) *Topic[T] {
	return &Topic[T]{client: client, name: name}
}

// PublishOptions are the options of a job.
type PublishOptions struct {
	// Name makes a repetition return the first job and store nothing: for as long as that job exists,
	// also as a dead letter, and then for the topic's Dedup time. [Task.Find] finds the job by it. It
	// has up to 1 KiB, and excludes ID and Unique.
	Name string
	// ID is like Name, but its Dedup time begins at once, and so can end while the job still exists.
	// For both, [Topic.PublishFull] and [Handle.Duplicate] tell the caller of a repetition.
	ID string
	// Unique merges the job into one with the same text that has not begun. That job keeps its body and tenant.
	Unique string
	// Key makes jobs with the same key run one at a time, in their order.
	Key string
	// Tenant says whose job it is. Tenants share the handlers fairly, and can have limits of their
	// own. A Key orders the jobs of one tenant.
	Tenant string
	// Priority is from 0 to 9, and higher ones come first. The default is 4.
	Priority *int
	// Delay or At makes the job ready later. A negative delay, like a time in the past, means now.
	Delay time.Duration
	At    time.Time
	// TTL drops the job this long after it first became ready. A running job may finish. But if it
	// fails or returns after this time, for example at a deploy, it is dropped too. See
	// [TopicSettings.OnExpiry].
	TTL     time.Duration
	Headers map[string]string
	// Fence makes the call fail with ErrFenced unless this lock is still held.
	Fence *Lock
	// ResultTTL is how long the result and the progress stay after the job is done. With Submit, the
	// default is 1 hour. Otherwise the default is to store no result.
	ResultTTL time.Duration
}

// Publish stores a job durably, and returns the id that names it for life.
func (t *Topic[T]) Publish(ctx context.Context, body T, options *PublishOptions) (id int64, err error) {
	o := orZero(options)
	err = t.publish(ctx, body, o, func(ctx context.Context, words []string) error {
		p, err := t.send(ctx, words, o)
		id = p.ID
		return err
	})
	return id, err
}

// Publication is the result of [Topic.PublishFull].
type Publication struct {
	ID int64
	// Duplicate means that nothing was stored, because of the option Name, ID or Unique. The id is
	// then that of the earlier job.
	Duplicate bool
}

// PublishFull is like [Topic.Publish], and also tells whether the job was a duplicate.
func (t *Topic[T]) PublishFull(ctx context.Context, body T, options *PublishOptions) (p Publication, err error) {
	o := orZero(options)
	err = t.publish(ctx, body, o, func(ctx context.Context, words []string) (err error) {
		p, err = t.sendFull(ctx, words, o)
		return err
	})
	return p, err
}

func (t *Topic[T]) sendFull(ctx context.Context, words []string, o PublishOptions) (Publication, error) {
	mayBeDuplicate := o.Name != "" || o.ID != "" || o.Unique != ""
	return t.send(ctx, with(words, mayBeDuplicate && t.task == nil, "FULL"), o) // A task always adds FULL.
}

func (t *Topic[T]) send(ctx context.Context, words []string, o PublishOptions) (_ Publication, err error) {
	var reply any
	if t.task != nil {
		reply, err = t.task.publish(ctx, words)
	} else {
		reply, err = t.client.send(ctx, write(words...))
	}
	// A full node refuses duplicates too. Its error would make the caller believe that the job will not run.
	isNodeFull := hasCause(err, CauseMemoryFull) || hasCause(err, CauseShardFull) || hasCause(err, CauseDiskFull)
	if name := cmp.Or(o.Name, o.ID); isNodeFull && name != "" && !errors.Is(err, ErrInDoubt) {
		if id, _ := call[int64](ctx, t.client, read("QFIND", t.name, name, "TENANT", o.Tenant)); id != 0 {
			return Publication{ID: id, Duplicate: true}, nil
		}
	}
	p := Publication{ID: wire.As[int64](reply)}
	if full, ok := reply.(wire.Map); ok {
		p = Publication{full.Int("id"), full.Int("duplicate") == 1}
	}
	if job := t.client.jobIn(ctx); job != nil && err == nil && p.ID == job.ID && job.isOwnTopic(t.name) {
		return Publication{}, job.rejectOwnName(cmp.Or(o.Name, o.ID))
	}
	return p, err
}

// PublishTx adds a job to a transaction. Its reply is the id. The context is for the hooks. An
// error also makes the commit fail.
func (t *Topic[T]) PublishTx(ctx context.Context, tx *Tx, body T, options *PublishOptions) error {
	if tx == nil {
		return errNilTx
	}
	err := t.publish(ctx, body, orZero(options), func(ctx context.Context, words []string) error {
		command := txCommand{words: words}
		checksNow := orZero(options).TTL != 0 && tx.noteTask(t.task)
		if !checksNow {
			command.toCheck = t.task
		}
		if err := tx.addCommand(command); err != nil {
			return err
		}
		return t.task.ensureFor(ctx, tx.job, checksNow)
	})
	tx.fail(err)
	return err
}

func (t *Topic[T]) publish(ctx context.Context, body T, o PublishOptions, send func(context.Context, []string) error) error {
	message, err := t.outgoing(body, o)
	if err != nil {
		return err
	}
	return message.passHooks(ctx, t.client, send)
}

// outgoing is a PUB whose headers the hooks may still change.
type outgoing struct {
	words   []string
	headers map[string]string
}

func (t *Topic[T]) outgoing(body T, o PublishOptions) (_ outgoing, err error) {
	if t.task != nil {
		if o, err = t.task.publishOptions(o); err != nil {
			return outgoing{}, err
		}
	}
	if o.Name != "" && (o.ID != "" || o.Unique != "") {
		return outgoing{}, invalid("Name excludes ID and Unique; the name alone prevents duplicates")
	}
	err = cmp.Or(checkUnit("Delay", o.Delay), checkTime("At", o.At), checkUnit("TTL", o.TTL), checkUnit("ResultTTL", o.ResultTTL))
	if err != nil {
		return outgoing{}, err
	}
	stored, err := encodeBody(t.codec(), subject{use: asBody}, body)
	if err != nil {
		return outgoing{}, err
	}
	words := with([]string{"PUB", t.name, stored}, o.ID != "", "ID", o.ID)
	words = with(words, o.Name != "", "NAME", o.Name)
	words = with(words, o.Unique != "", "UNIQUE", o.Unique)
	words = with(words, o.Key != "", "KEY", o.Key)
	words = with(words, o.Tenant != "", "TENANT", o.Tenant)
	words = with(words, o.Priority != nil, "PRIORITY", decimal(orZero(o.Priority)))
	words = with(words, o.Delay > 0, "DELAY", millis(o.Delay))
	words = with(words, !o.At.IsZero(), "AT", unixMsFrom(o.At))
	words = with(words, o.TTL != 0, "TTL", millis(o.TTL))
	words = append(words, o.Fence.fence()...)
	headers := map[string]string{}
	maps.Copy(headers, o.Headers)
	// These describe the job whose headers were copied. Its identity would give two jobs the same idempotency keys.
	for _, name := range []string{identityHeader, unreadHeader, unreadJobHeader} {
		delete(headers, name)
	}
	if t.task != nil {
		delete(headers, scheduledHeader)
	}
	if o.ResultTTL < 0 {
		return outgoing{}, invalid("ResultTTL is negative")
	} else if o.ResultTTL > 0 {
		if err := checkResults(t.name); err != nil {
			return outgoing{}, err
		}
		headers[resultHeader] = millis(o.ResultTTL)
	}
	return outgoing{words, headers}, nil
}

func (m outgoing) passHooks(ctx context.Context, c *Client, send func(context.Context, []string) error) error {
	return aroundPublish(ctx, c.options.Hooks, m.words[1], m.headers, func(ctx context.Context) error {
		all := slices.Clip(m.words)
		for name, value := range m.headers {
			all = append(all, "HEADER", name, value)
		}
		return send(ctx, all)
	})
}

// TopicSettings hold for all publishers and workers of a topic. A zero field leaves its setting.
type TopicSettings struct {
	// MaxFailures makes a job a dead letter. The default is 16.
	MaxFailures int
	// Backoff has the delays after the first failure, the second and so on. By default, a worker
	// doubles the delay from 1 s to 5 minutes.
	Backoff []time.Duration
	// DeadLetters is the topic for dead letters. The default is the topic's name and ".dlq".
	DeadLetters string
	// Dedup is how long a Name is remembered after the end of its job, and an ID after the publication.
	// The default is 2 minutes. Make it as long as the sender retries.
	Dedup time.Duration
	// MaxLength makes publishing fail with ErrFull.
	MaxLength int
	// KeyLimit is how many jobs with the same key run at a time. The default is 1.
	KeyLimit int
	// Rate limits the deliveries to each group in any time of RatePer, by default 1 s. -1 ends
	// that.
	Rate    int
	RatePer time.Duration
	// MaxLeased limits the jobs that the workers of each group have together. -1 ends that.
	MaxLeased int
	// OnExpiry says what happens to a job at the end of its TTL. The default is [OnExpiryDrop].
	OnExpiry OnExpiry
	// History keeps this many of the newest events for [Topic.History], each for at most HistoryFor. Set
	// both, to at most 67,108,864 and 400 days. It is off by default, because events have the bodies and
	// steps of jobs that have ended. A History of -1 deletes all events and turns it off.
	History    int
	HistoryFor time.Duration
	// MaxCrashes makes a job a dead letter when so many workers have vanished with it, from 3 to 1000. The
	// default is 3, for a job that has run alone. After -1, only MaxFailures limits that.
	MaxCrashes int
	// DeadTTL is a setting of a dead-letter queue, such as NewTopic[any](client, task.Topic()+".dlq"). It
	// deletes each dead letter this long after its death. By default, and after -1, they stay.
	DeadTTL time.Duration
}

// OnExpiry says what happens to a job at the end of [PublishOptions.TTL].
type OnExpiry string

// The values of [TopicSettings.OnExpiry].
const (
	OnExpiryDrop OnExpiry = "drop" // The job is deleted.
	OnExpiryDead OnExpiry = "dead" // The job becomes a dead letter.
)

// Configure changes the settings of the topic.
func (t *Topic[T]) Configure(ctx context.Context, s TopicSettings) error {
	throttle, err := throttleWords(s.Rate, s.RatePer, s.MaxLeased)
	if err != nil {
		return err
	}
	history, err := historyWords(s.History, s.HistoryFor)
	if err != nil {
		return err
	}
	if s.OnExpiry != "" && s.OnExpiry != OnExpiryDrop && s.OnExpiry != OnExpiryDead {
		return invalid("OnExpiry is %q; use OnExpiryDrop or OnExpiryDead", s.OnExpiry)
	}
	if s.MaxCrashes < -1 {
		return invalid("MaxCrashes is %d; use 3 to 1000, or -1 to remove the limit", s.MaxCrashes)
	}
	if s.DeadTTL < -1 {
		return invalid("DeadTTL is %v; give a time such as 30*24*time.Hour, or -1 to keep dead letters", s.DeadTTL)
	}
	if err := cmp.Or(checkSetting("Dedup", s.Dedup), checkSetting("DeadTTL", max(s.DeadTTL, 0))); err != nil {
		return err
	}
	words := with([]string{"QSET", t.name}, len(s.Backoff) > 0, "BACKOFF")
	for _, delay := range s.Backoff {
		if err := checkUnit("a delay of Backoff", delay); err != nil {
			return err
		}
		// The cluster takes 0 for "not set", and a worker would then choose its own delays.
		words = append(words, millis(cmp.Or(delay, time.Millisecond)))
	}
	words = with(words, s.MaxFailures != 0, "MAXDELIVER", decimal(s.MaxFailures))
	words = with(words, s.DeadLetters != "", "DLQ", s.DeadLetters)
	words = with(words, s.Dedup != 0, "DEDUP", millis(s.Dedup))
	words = with(words, s.MaxLength != 0, "MAXLEN", decimal(s.MaxLength))
	words = with(words, s.KeyLimit != 0, "KEYLIMIT", decimal(s.KeyLimit))
	words = append(words, throttle...)
	words = with(words, s.OnExpiry != "", "ONEXPIRY", string(s.OnExpiry))
	words = append(words, history...)
	words = with(words, s.MaxCrashes > 0, "MAXCRASHES", decimal(s.MaxCrashes))
	words = with(words, s.MaxCrashes < 0, "MAXCRASHES", "OFF")
	words = with(words, s.DeadTTL > 0, "DEADTTL", millis(s.DeadTTL))
	words = with(words, s.DeadTTL < 0, "DEADTTL", "OFF")
	if len(words) == 2 {
		return nil
	}
	return t.change(ctx, words...)
}

// Pause stops the deliveries to all groups. Publishing and running jobs go on.
func (t *Topic[T]) Pause(ctx context.Context) error { return t.change(ctx, "QPAUSE", t.name) }

// Resume ends a pause.
func (t *Topic[T]) Resume(ctx context.Context) error { return t.change(ctx, "QRESUME", t.name) }

func (t *Topic[T]) change(ctx context.Context, words ...string) error {
	_, err := t.client.send(ctx, write(words...))
	return err
}

// Remove removes up to 1,024 jobs in any state, and returns how many it found. A handler that has
// one cannot commit. Their Name or ID stays in use for the Dedup time; [Topic.RemoveWith] can free it.
func (t *Topic[T]) Remove(ctx context.Context, ids ...int64) (int, error) {
	return t.changeJobs(ctx, "QREMOVE", ids)
}

// RemoveOptions are the options of [Topic.RemoveWith].
type RemoveOptions struct {
	// ForgetID frees the [PublishOptions.Name] or ID of each removed job, so that the next job with it
	// is stored.
	ForgetID bool
	// Children also removes the children that have not ended, and theirs. They do not count as found.
	// Beyond about 40,000 jobs, it takes several requests, and misses a child that is spawned meanwhile.
	Children bool
	// DeadChildren is like Children, and also removes the children that are dead letters, and theirs.
	// Otherwise a retry of dead letters would still run them.
	DeadChildren bool
}

// RemoveWith is like [Topic.Remove], with options.
func (t *Topic[T]) RemoveWith(ctx context.Context, options *RemoveOptions, ids ...int64) (int, error) {
	if o := orZero(options); o.Children || o.DeadChildren {
		return t.removeWithChildren(ctx, o, ids)
	}
	return t.changeJobs(ctx, "QREMOVE", ids, with(nil, orZero(options).ForgetID, "FORGET")...)
}

// removeWithChildren returns how many of the ids it has found. Their children do not count.
func (t *Topic[T]) removeWithChildren(ctx context.Context, o RemoveOptions, ids []int64) (count int, err error) {
	if count, err = t.removeAtOnce(ctx, o, ids); errors.Is(err, ErrTooLarge) {
		return t.removeOneByOne(ctx, o, ids)
	}
	return count, err
}

// removeAtOnce needs one command for each job, because a reply also counts the children.
func (t *Topic[T]) removeAtOnce(ctx context.Context, o RemoveOptions, ids []int64) (int, error) {
	options := []string{"CHILDREN"}
	if o.DeadChildren {
		options[0] = "DEADCHILDREN"
	}
	options = with(options, o.ForgetID, "FORGET")
	if len(ids) <= 1 {
		count, err := t.changeJobs(ctx, "QREMOVE", ids, options...)
		return min(count, 1), err
	}
	var tx Tx
	// A parent has a lower id than its children, so it does not see them fail.
	for _, id := range slices.Sorted(slices.Values(ids)) {
		tx.add(append([]string{"QREMOVE", t.name, decimal(id)}, options...)...)
	}
	replies, err := t.client.commit(ctx, &tx, false)
	count := 0
	for _, reply := range replies {
		if wire.As[int64](reply) > 0 {
			count++
		}
	}
	return count, err
}

// removeOneByOne removes each job before its children, so that it does not see them fail. It misses
// a child that is spawned meanwhile.
func (t *Topic[T]) removeOneByOne(ctx context.Context, o RemoveOptions, ids []int64) (int, error) {
	var children []JobEntry
	for _, id := range ids {
		rows, err := call[[]any](ctx, t.client, read("QSTEPS", t.name, decimal(id), "MAXBODY", "0"))
		if err != nil {
			return 0, err
		}
		for _, row := range rows {
			if found := jobEntry(row); found.Kind == "child" && (found.State == "open" || o.DeadChildren && found.State == "failed") {
				children = append(children, found)
			}
		}
	}
	count, err := t.RemoveWith(ctx, &RemoveOptions{ForgetID: o.ForgetID}, ids...)
	for _, child := range children {
		if err == nil {
			_, err = NewTopic[[]byte](t.client, child.Topic).removeWithChildren(ctx, RemoveOptions{DeadChildren: o.DeadChildren}, []int64{child.ID})
		}
	}
	return count, err
}

// Retry makes up to 1,024 delayed jobs or dead letters ready, and returns how many it found.
func (t *Topic[T]) Retry(ctx context.Context, ids ...int64) (int, error) {
	return t.changeJobs(ctx, "QRETRY", ids)
}

// RetryOptions are the options of [Topic.RetryWith].
type RetryOptions struct {
	// Children also revives each failed child, and theirs, unless its parent has dealt with the error. A
	// dead letter returns with its steps, and a child that is gone is spawned again. Without it, a job
	// that has died of a child's failure dies again.
	Children bool
}

// RetryWith is like [Topic.Retry], with options. The count includes the children that will run again.
func (t *Topic[T]) RetryWith(ctx context.Context, options *RetryOptions, ids ...int64) (int, error) {
	return t.changeJobs(ctx, "QRETRY", ids, with(nil, orZero(options).Children, "CHILDREN")...)
}

func (t *Topic[T]) changeJobs(ctx context.Context, command string, ids []int64, options ...string) (int, error) {
	if len(ids) == 0 {
		return 0, nil
	}
	words := []string{command, t.name}
	for _, id := range ids {
		words = append(words, decimal(id))
	}
	return asCount(t.client.send(ctx, write(append(words, options...)...)))
}
