package quorate_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	quorate "github.com/quorate/quorate/client/go"
	"github.com/quorate/quorate/client/go/quoratetest"
)

const day = 24 * time.Hour

var forADay = quorate.TaskOptions{Keep: day}

type intJob = *quorate.Job[int]

func repeatX(_ context.Context, job intJob) (string, error) {
	return strings.Repeat("x", job.Body), nil
}

// onSharedNode returns a client without safe options for the node of the examples, and its log.
func onSharedNode(t *testing.T) (*quorate.Client, *output) {
	t.Parallel()
	log := new(output)
	return connect(t, "", &quorate.Options{Logger: slog.New(slog.NewTextHandler(log, nil))}), log
}

// newTopic returns a name that no other test has, also with -count.
func newTopic(t *testing.T) string { return fmt.Sprintf("{%s}%d", t.Name(), time.Now().UnixNano()) }

// inJob runs the handler for one new job of a plain topic.
func inJob(t *testing.T, q *quorate.Client, name string, handler func(context.Context, intJob) error) {
	topic := quorate.NewTopic[int](q, name)
	must(topic.Publish(ctx, 1, nil))
	is(t, topic.Work(ctx, handler, untilEmpty), nil)
}

func TestEachWayToAJobSetsTheTopicUpAlsoAfterItsDeletion(t *testing.T) {
	q, _ := onSharedNode(t)
	type task = *quorate.Task[int, string]
	for name, way := range map[string]func(*testing.T, task, string){
		"submit":  func(_ *testing.T, it task, _ string) { must(it.Submit(ctx, 1, nil)) },
		"publish": func(_ *testing.T, it task, _ string) { must(it.Publish(ctx, 1, nil)) },
		"transaction": func(t *testing.T, it task, _ string) {
			var tx quorate.Tx
			is(t, it.SubmitTx(ctx, &tx, 1, nil), nil)
			must(q.Commit(ctx, &tx))
		},
		"before a commit with a TTL": func(t *testing.T, it task, _ string) {
			is(t, it.SubmitTx(ctx, new(quorate.Tx), 1, &quorate.PublishOptions{TTL: day}), nil)
		},
		"commit of a job": func(t *testing.T, it task, topic string) {
			inJob(t, q, topic+"parents", func(ctx context.Context, job intJob) error { return it.SubmitTx(ctx, job.Tx(), 1, nil) })
		},
		"commit of a step": func(t *testing.T, it task, topic string) {
			inJob(t, q, topic+"parents", func(ctx context.Context, job intJob) error {
				submit := func(ctx context.Context) (any, error) { return nil, it.SubmitTx(ctx, job.Tx(), 1, nil) }
				return errOf(quorate.Step(ctx, job.Delivery, "a", submit))
			})
		},
		"delivery": func(t *testing.T, it task, topic string) {
			id := must(quorate.NewTopic[int](q, topic).Publish(ctx, 1, nil))
			is(t, it.Work(ctx, repeatX, untilEmpty), nil)
			equal(t, must(it.Handle(id).Result(ctx)), "x")
		},
		"spawn": func(t *testing.T, it task, topic string) {
			parents := quorate.NewTopic[int](q, topic+"parents")
			must(parents.Publish(ctx, 1, nil))
			spawn := func(ctx context.Context, job intJob) error { return errOf(it.Spawn(ctx, job.Delivery, "a", 1, nil)) }
			is(t, parents.Work(ctx, spawn, untilEmpty), nil)
		},
	} {
		t.Run(name, func(t *testing.T) {
			definition := quorate.DefineTask[int, string](newTopic(t), forADay)
			topic := definition.Topic()
			isSetUp := func() bool {
				way(t, definition.On(q), topic)
				info, _ := must(q.Do(ctx, "QINFO", topic)).(map[string]any)
				return fmt.Sprintf("%v %v %s", info["dedup"], info["history"], info["on_expiry"]) == "86400000 [67108864 86400000] dead"
			}
			equal(t, isSetUp(), true)
			must(q.Do(ctx, "QDEL", topic))
			equal(t, isSetUp(), true)
		})
	}
}

func TestATaskSetsUpOnceAndRespectsTheOperator(t *testing.T) {
	log := new(output)
	q, direct, p := withProxy(t, &quorate.Options{Logger: slog.New(slog.NewTextHandler(log, nil))})
	must(direct.Do(ctx, "QSET", "few", "DEDUP", 2*day.Milliseconds(), "HISTORY", 5, 1000))
	must(direct.Do(ctx, "QSET", "off", "HISTORY", "OFF"))
	for _, topic := range []string{"few", "off"} {
		atOnce(10, func(int) { must(quorate.DefineTask[int, string](topic, forADay).On(q).Submit(ctx, 1, nil)) })
	}
	equal(t, p.requests.count("ATLEAST"), 2)
	equal(t, field(q, "QINFO", "few", "dedup"), 2*day.Milliseconds())
	must(quorate.DefineTask[int, string]("few", quorate.TaskOptions{Keep: day, NoHistory: true}).On(q).Submit(ctx, 1, nil))
	equal(t, []int{log.count("only 5 events"), log.count("switched it off"), log.count("has NoHistory")}, []int{1, 1, 1})
}

func TestATaskRefusesWrongOptionsAndValues(t *testing.T) {
	q, _ := onSharedNode(t)
	withoutKeep := quorate.DefineTask[int, string](newTopic(t), quorate.TaskOptions{}).On(q)
	is(t, errOf(withoutKeep.Submit(ctx, 1, nil)), quorate.ErrInvalid, "Keep")
	is(t, withoutKeep.Work(ctx, repeatX, nil), quorate.ErrInvalid, "Keep")
	task := quorate.DefineTask[int, string](newTopic(t), quorate.TaskOptions{Keep: day, Message: ""}).On(q)
	for _, options := range []quorate.PublishOptions{{ID: "a"}, {ResultTTL: day}} {
		is(t, errOf(task.Submit(ctx, 1, &options)), quorate.ErrInvalid, "use Name")
	}
	is(t, task.Work(ctx, repeatX, &quorate.WorkOptions{Group: "audit"}), quorate.ErrInvalid, "cannot have a Group")
	is(t, task.Work(ctx, repeatX, &quorate.WorkOptions{Schedules: []quorate.Schedule{{Name: "a", Every: day}}}), quorate.ErrInvalid, "needs a Body")
	is(t, errOf(task.Handle(1).Send(ctx, 7, nil)), quorate.ErrInvalid, "takes a string")
	is(t, task.SendTx(new(quorate.Tx), 1, (*string)(nil), nil), quorate.ErrInvalid, "null")
	parcels := quorate.DefineTask[parcel, any](newTopic(t), forADay).On(q)
	is(t, errOf(parcels.Submit(ctx, parcel{Inner: &parcel{Text: "\xff"}}, nil)), quorate.ErrInvalid, "at .Inner.Text")
}

func TestAResultLiesInItsEventOrKeepsItsKey(t *testing.T) {
	q, log := onSharedNode(t)
	const fitting = 65536 - len(`json:""`)
	for _, c := range []struct {
		isPlain, noHistory bool
		size               int
		keyLifetime        time.Duration
		withoutKey         string
	}{
		{size: fitting},
		{size: fitting + 1, keyLifetime: day, withoutKey: "up to 65536 bytes"},
		{noHistory: true, size: 1, keyLifetime: day, withoutKey: "has expired"},
		{isPlain: true, size: 1, keyLifetime: time.Hour},
		{isPlain: true, size: 200_000, keyLifetime: time.Hour, withoutKey: "up to 65536 bytes"},
	} {
		topic := newTopic(t)
		task := quorate.DefineTask[int, string](topic, quorate.TaskOptions{Keep: day, NoHistory: c.noHistory}).On(q)
		if c.isPlain {
			task = quorate.NewTask[int, string](q, topic)
			is(t, task.Configure(ctx, quorate.TopicSettings{History: 9, HistoryFor: day}), nil)
		}
		handle := must(task.Submit(ctx, c.size, nil))
		is(t, task.Work(ctx, repeatX, &quorate.WorkOptions{UntilEmpty: true, ResultsInHistory: c.isPlain}), nil)
		equal(t, len(must(handle.Result(ctx))), c.size)
		key := fmt.Sprint(topic, ":result:", handle.ID())
		if c.keyLifetime == 0 {
			is(t, errOf(q.TTL(ctx, key)), quorate.ErrNotFound)
		} else {
			equal(t, must(q.TTL(ctx, key)).Round(time.Hour), c.keyLifetime)
		}
		must(q.Delete(ctx, key))
		if result, err := handle.Result(ctx); c.withoutKey == "" {
			equal(t, len(must(result, err)), c.size)
		} else {
			is(t, err, quorate.ErrNotFound, c.withoutKey)
		}
	}
	equal(t, log.count("too large for the history"), 1)
}

func TestAResultGetsAKeyIfTheHistoryEndsWhileItsJobRuns(t *testing.T) {
	q, _ := onSharedNode(t)
	topic := newTopic(t)
	task := quorate.DefineTask[int, string](topic, forADay).On(q)
	handle := must(task.Submit(ctx, 1, nil))
	is(t, task.Work(ctx, func(ctx context.Context, _ intJob) (string, error) {
		_, err := q.Do(ctx, "QSET", topic, "HISTORY", "OFF")
		return "kept", err
	}, untilEmpty), nil)
	equal(t, must(handle.Result(ctx)), "kept")
}

func TestAnInboxKeepsItsOrderAndItsTimeouts(t *testing.T) {
	q, _ := onSharedNode(t)
	task := quorate.DefineTask[int, []string](newTopic(t), forADay).On(q)
	handle := must(task.Submit(ctx, 0, nil))
	work := func() {
		is(t, task.Work(ctx, func(ctx context.Context, job intJob) (got []string, _ error) {
			for round, timeout := range []time.Duration{0, -1, day, day, 0} {
				message, ok, err := quorate.Receive[string](ctx, job.Delivery, fmt.Sprint(round), timeout)
				if err != nil {
					return nil, err
				}
				got = append(got, fmt.Sprint(message, ok))
			}
			return got, nil
		}, untilEmpty), nil)
	}
	for _, isNew := range []bool{true, false} {
		equal(t, must(handle.Send(ctx, "a", &quorate.SendOptions{ID: "request"})), isNew)
	}
	must(handle.Signal(ctx, "2", "a signal is no message"))
	info := must(handle.Info(ctx))
	equal(t, []any{info.Unread, time.Since(info.PublishedAt).Abs() < patience}, []any{1, true})
	work()
	is(t, handle.TimeOutReceive(ctx), nil)
	work()
	var tx quorate.Tx
	for _, message := range []string{"b", "b", "unread"} {
		is(t, task.SendTx(&tx, handle.ID(), message, nil), nil)
	}
	must(q.Commit(ctx, &tx))
	work()
	equal(t, must(handle.Result(ctx)), []string{"atrue", "false", "false", "btrue", "btrue"})
	is(t, errOf(handle.Send(ctx, "late", nil)), quorate.ErrNotFound)

	event := collect(handle.History(ctx), whole)[0]
	equal(t, event.Unread, 1)
	for _, entry := range event.Entries {
		if entry.Name == "" || entry.At.IsZero() || entry.At.After(event.EndedAt) {
			t.Errorf("a wrong entry: %+v", entry)
		}
	}
	end, after := event.EndedAt, event.EndedAt.Add(time.Microsecond)
	for filter, count := range map[quorate.HistoryFilter]int{{Since: end, Until: after}: 1, {Since: after}: 0, {Until: end}: 0} {
		equal(t, len(collect(task.History(ctx, filter), whole)), count)
	}
}

func TestAValueThatCannotBeReadFailsOnlyTheDelivery(t *testing.T) {
	q, _ := onSharedNode(t)
	for _, value := range []string{"body", "step", "message"} {
		topic := newTopic(t)
		task := quorate.DefineTask[int, any](topic, forADay).On(q)
		is(t, task.Configure(ctx, quorate.TopicSettings{Backoff: []time.Duration{day}}), nil)
		body := map[bool]string{true: "no JSON", false: "1"}[value == "body"]
		handle := task.Handle(must(q.Do(ctx, "PUB", topic, body)).(int64))
		receipt := fmt.Sprint(handle.ID(), "@1")
		must(q.Do(ctx, "FETCH", topic))
		must(q.Do(ctx, "QSTEP", topic, receipt, "step", `json:"text"`))
		must(q.Do(ctx, "NACK", topic, receipt, "KEEP", "DELAY", 0))
		must(handle.Send(ctx, "text", nil))
		is(t, task.Work(ctx, func(ctx context.Context, job intJob) (_ any, err error) {
			if value == "step" {
				_, err = quorate.Step(ctx, job.Delivery, value, func(context.Context) (int, error) { panic("it runs again") })
			} else {
				_, _, err = quorate.Receive[int](ctx, job.Delivery, value, 0)
			}
			equal(t, errors.Is(err, quorate.ErrStepFailed), false)
			return nil, nil
		}, untilEmpty), nil)
		info := must(handle.Info(ctx))
		equal(t, []any{info.State, info.Failures, strings.Contains(info.Reason, value)}, []any{quorate.JobDelayed, 1, true})
	}
}

func TestTheCommitsOfATaskAreStrictAndNeedOneShard(t *testing.T) {
	t.Parallel()
	q := connect(t, quoratetest.Start(t, "--shards=4"), nil)
	task := quorate.DefineTask[string, any]("{a}jobs", forADay).On(q)
	is(t, task.Configure(ctx, quorate.TopicSettings{Backoff: []time.Duration{day}}), nil)
	is(t, q.Set(ctx, "{a}text", []byte("x"), nil), nil)
	handler := func(ctx context.Context, job *quorate.Job[string]) (any, error) {
		write := func(context.Context) (any, error) { job.Tx().Increment("{b}count", 1); return nil, nil }
		switch job.Body {
		case "commit":
			write(ctx)
		case "step":
			quorate.Step(ctx, job.Delivery, "write", write)
		case "lock":
			job.Lock(ctx, "{b}lock")
		case "spawn":
			quorate.DefineTask[int, any]("{b}jobs", forADay).On(q).Spawn(ctx, job.Delivery, "child", 1, nil)
		default:
			job.Tx().Increment("{a}count", 1)
			job.Tx().Increment("{a}text", 1)
		}
		return nil, nil
	}
	failing := must(task.Submit(ctx, "a command fails", nil))
	for _, place := range []string{"commit", "step", "lock", "spawn"} {
		handle := must(task.Submit(ctx, place, nil))
		is(t, task.Work(ctx, handler, untilEmpty), nil)
		info := must(handle.Info(ctx))
		equal(t, []any{place, info.State, strings.Contains(info.Reason, "put {a} into")}, []any{place, quorate.JobDead, true})
	}
	equal(t, []any{must(failing.Info(ctx)).Failures, must(q.Exists(ctx, "{a}count"))}, []any{1, false})
	var tx quorate.Tx
	is(t, task.SubmitTx(ctx, &tx, "", nil), nil)
	tx.Increment("{a}text", 1)
	equal(t, []any{errOf(q.Commit(ctx, &tx)) != nil, field(q, "QINFO", "{a}jobs", "messages")}, []any{true, int64(1)})
}

func TestProgressNeverGoesBackInAReplay(t *testing.T) {
	q, _ := onSharedNode(t)
	for _, waitsFor := range []string{"message", "child"} {
		task := quorate.DefineTask[int, any](newTopic(t), forADay).On(q)
		children := quorate.DefineTask[int, any](newTopic(t), forADay).On(q)
		handle := must(task.Submit(ctx, 0, nil))
		var seen []int
		var spawned quorate.Children[any]
		note := func() {
			seen = append(seen, 0)
			is(t, handle.Progress(ctx, &seen[len(seen)-1]), nil)
		}
		handler := func(ctx context.Context, job intJob) (_ any, err error) {
			if waitsFor == "child" {
				spawned = must(children.SpawnMany(ctx, job.Delivery, "child", make([]int, 3), nil))
			}
			for round := 0; round < 3 && err == nil; round++ {
				is(t, job.SetProgress(ctx, 3-round), nil)
				if note(); waitsFor == "child" {
					err = job.Join(ctx, spawned[round])
				} else {
					_, _, err = quorate.Receive[int](ctx, job.Delivery, fmt.Sprint(round), 0)
				}
			}
			return nil, err
		}
		for round := range 3 {
			is(t, task.Work(ctx, handler, untilEmpty), nil)
			note()
			equal(t, seen[len(seen)-1], 3-round)
			if waitsFor == "child" {
				must(children.Remove(ctx, spawned[round].ID()))
				eventually(t, func() bool { return must(handle.Info(ctx)).State == quorate.JobReady })
			} else {
				must(handle.Send(ctx, 1, nil))
			}
		}
		is(t, task.Work(ctx, handler, untilEmpty), nil)
		note()
		equal(t, slices.Compact(seen), []int{3, 2, 1})
	}
}

func TestAChildKeepsItsKeyAndEndsWithItsParent(t *testing.T) {
	q, _ := onSharedNode(t)
	task := quorate.DefineTask[int, any](newTopic(t), forADay).On(q)
	var keys []string
	var ids [3]int64
	work := func() {
		is(t, task.Work(ctx, func(ctx context.Context, job intJob) (any, error) {
			equal(t, job.Headers["quorate-identity"], "")
			if ids[job.Body] = job.ID; job.Body == 2 {
				keys = append(keys, must(job.IdempotencyKey("pay")))
				return nil, quorate.Reject(nil)
			}
			return must(task.Spawn(ctx, job.Delivery, "next", job.Body+1, nil)).Result(ctx)
		}, untilEmpty), nil)
	}
	handle := must(task.Submit(ctx, 0, nil))
	work()
	must(task.Remove(ctx, ids[1]))
	equal(t, must(task.Job(ctx, ids[2])).ParentGone, true)
	must(handle.Retry(ctx))
	work()
	must(handle.Cancel(ctx, nil))
	is(t, errOf(task.Job(ctx, ids[2])), quorate.ErrNotFound)
	must(task.Submit(ctx, 0, nil))
	work()
	equal(t, []any{len(keys), keys[0] == keys[1], keys[0] == keys[2]}, []any{3, true, false})
}

func TestTheIdentitiesOfChildrenAreThoseOfAllLibraries(t *testing.T) {
	var shared struct {
		Cases []struct {
			Salt, Topic, Group, Identity, Label, Key string
			FirstID                                  string `json:"first_id"`
			ChildTopic                               string `json:"child_topic"`
			Names                                    []string
		}
	}
	is(t, json.Unmarshal(must(os.ReadFile("../../tests/data/child_identities.json")), &shared), nil)
	equal(t, len(shared.Cases) > 0, true)
	for _, c := range shared.Cases {
		job := quorate.JobWith(must(strconv.ParseInt(c.Salt, 10, 64)), c.Topic, c.Group, must(strconv.ParseInt(c.FirstID, 10, 64)))
		for _, name := range c.Names {
			job = job.ChildWith(c.ChildTopic, name)
		}
		equal(t, must(job.IdempotencyKey(c.Label)), c.Key)
	}
}

func TestAScheduleOfATaskHasAResult(t *testing.T) {
	q, _ := onSharedNode(t)
	task := quorate.DefineTask[int, string](newTopic(t), forADay).On(q)
	options := &quorate.WorkOptions{Schedules: []quorate.Schedule{{Name: "often", Every: 200 * time.Millisecond, Body: 2}}}
	background(t, func(ctx context.Context) error { return task.Work(ctx, repeatX, options) })
	eventually(t, func() bool {
		events := collect(task.History(ctx, quorate.HistoryFilter{}), whole)
		return len(events) > 0 && string(events[0].Result) == `json:"xx"`
	})
}

func TestAUserWithoutQSETGetsTheCommandForAnAdmin(t *testing.T) {
	t.Parallel()
	_, url, trusting := startSecureNode(t)
	ops := connect(t, url, trusting)
	must(ops.Do(ctx, "ACL", "SETUSER", "shop", "on", ">a-long-password-too", "~jobs*", "+@all", "-qset"))
	q := connect(t, regexp.MustCompile("ops:[^@]+").ReplaceAllString(url, "shop:a-long-password-too"), trusting)
	task := quorate.DefineTask[int, string]("jobs", forADay).On(q)
	const command = "quorate QSET 'jobs' DEDUP 86400000 HISTORY 67108864 86400000 ONEXPIRY DEAD ATLEAST"
	is(t, errOf(task.Submit(ctx, 1, nil)), quorate.ErrAuth, command)
	is(t, task.Work(ctx, repeatX, nil), quorate.ErrAuth, command)

	must(ops.Do(ctx, "QSET", "jobs", "DEDUP", day.Milliseconds(), "HISTORY", 9, day.Milliseconds(), "ONEXPIRY", "DEAD"))
	handle, large := must(task.Submit(ctx, 1, nil)), must(task.Submit(ctx, 70_000, nil))
	is(t, task.Work(ctx, repeatX, untilEmpty), nil)
	must(ops.Do(ctx, "DEL", fmt.Sprint("jobs{jobs}:result:", large.ID())))
	must(ops.Do(ctx, "ACL", "SETUSER", "shop", "-qhistory"))
	equal(t, must(handle.Result(ctx)), "x")
	is(t, errOf(large.Result(ctx)), quorate.ErrAuth, "qhistory")

	children := quorate.DefineTask[int, string]("jobs-children", forADay).On(q)
	is(t, quorate.NewTopic[int](ops, "jobs").Configure(ctx, quorate.TopicSettings{Backoff: []time.Duration{day}}), nil)
	handle = must(task.Submit(ctx, 1, nil))
	is(t, task.Work(ctx, func(ctx context.Context, job intJob) (string, error) {
		children.Spawn(ctx, job.Delivery, "child", 1, nil)
		return "the error is ignored", nil
	}, untilEmpty), nil)
	equal(t, field(ops, "QINFO", "jobs", "messages"), int64(1))
	equal(t, must(handle.Info(ctx)).Failures, 1)
}

func TestASenderThatCannotReadGetsTheCommandForAnAdmin(t *testing.T) {
	t.Parallel()
	_, url, trusting := startSecureNode(t)
	must(connect(t, url, trusting).Do(ctx, "ACL", "SETUSER", "shop", "on", ">a-long-password-too", "%W~jobs*", "+@all", "-qset"))
	q := connect(t, regexp.MustCompile("ops:[^@]+").ReplaceAllString(url, "shop:a-long-password-too"), trusting)
	is(t, errOf(quorate.DefineTask[int, string]("jobs", forADay).On(q).Submit(ctx, 1, nil)), quorate.ErrAuth, "quorate QSET")
}

func TestCopiedHeadersDoNotGiveTwoJobsOneKey(t *testing.T) {
	q, _ := onSharedNode(t)
	task := quorate.DefineTask[int, string](newTopic(t), forADay).On(q)
	copied := &quorate.PublishOptions{Headers: map[string]string{"quorate-identity": "copied"}}
	first, second := must(task.Submit(ctx, 1, copied)), must(task.Submit(ctx, 2, copied))
	is(t, task.Work(ctx, func(_ context.Context, job intJob) (string, error) { return job.IdempotencyKey("pay") }, untilEmpty), nil)
	equal(t, must(first.Result(ctx)) == must(second.Result(ctx)), false)
}

func TestAnOpenChildDoesNotHoldProgressBack(t *testing.T) {
	q, _ := onSharedNode(t)
	topic := newTopic(t)
	task := quorate.DefineTask[int, int](topic, forADay).On(q)
	handle := must(task.Submit(ctx, 0, nil))
	is(t, task.Work(ctx, func(ctx context.Context, job intJob) (seen int, _ error) {
		must(quorate.DefineTask[int, any](topic+"children", forADay).On(q).Spawn(ctx, job.Delivery, "child", 1, nil))
		if job.Attempt == 1 {
			return 0, quorate.Postpone(0)
		}
		is(t, job.SetProgress(ctx, 7), nil)
		_ = handle.Progress(ctx, &seen)
		return seen, nil
	}, untilEmpty), nil)
	equal(t, must(handle.Result(ctx)), 7)
}

func TestUniqueMergesTheJobsOfATaskThatHaveNotStarted(t *testing.T) {
	q, _ := onSharedNode(t)
	topic := newTopic(t)
	task := quorate.DefineTask[int, string](topic, forADay).On(q)
	unique := &quorate.PublishOptions{Unique: "customer:7"}
	first := must(task.Submit(ctx, 1, unique))
	second := must(task.Submit(ctx, 2, unique))
	equal(t, []string{fmt.Sprint(first.Duplicate()), fmt.Sprint(second.Duplicate())}, []string{"false true", "true true"})
	var tx quorate.Tx
	is(t, task.SubmitTx(ctx, &tx, 3, unique), nil)
	equal(t, must(q.Commit(ctx, &tx)), []any{first.ID()})
	is(t, task.Work(ctx, repeatX, untilEmpty), nil)
	equal(t, must(second.Result(ctx)), "x")
	equal(t, fmt.Sprint(must(task.Submit(ctx, 4, unique)).Duplicate()), "false true")

	is(t, errOf(task.Submit(ctx, 1, &quorate.PublishOptions{Name: "a", Unique: "b"})), quorate.ErrInvalid, "Name excludes")
	var refusal error
	inJob(t, q, topic+"parents", func(ctx context.Context, job intJob) error {
		_, refusal = task.Spawn(ctx, job.Delivery, "a", 1, unique)
		return nil
	})
	is(t, refusal, quorate.ErrInvalid, "use SubmitTx")
}

func TestAJobHasItsClientAndItsScheduledTime(t *testing.T) {
	q, _ := onSharedNode(t)
	topic := newTopic(t)
	task := quorate.DefineTask[int, any](topic, forADay).On(q)
	jobs := make(chan intJob, 1000)
	handler := func(_ context.Context, job intJob) (any, error) { jobs <- job; return nil, nil }
	for header, want := range map[string]time.Time{"1500": time.UnixMilli(1500).UTC(), "soon": {}, "-1": {}, "253402300800000": {}} {
		options := &quorate.PublishOptions{Headers: map[string]string{"quorate-scheduled": header}}
		must(quorate.NewTopic[int](q, topic).Publish(ctx, 1, options))
		must(task.Submit(ctx, 2, options))
		is(t, task.Work(ctx, handler, untilEmpty), nil)
		job := <-jobs
		equal(t, []any{job.ScheduledAt, len(job.Headers), job.Client() == q}, []any{want, 0, true})
		equal(t, (<-jobs).ScheduledAt, time.Time{})
	}
	options := &quorate.WorkOptions{Schedules: []quorate.Schedule{{Name: "often", Every: 200 * time.Millisecond, Body: 2}}}
	background(t, func(ctx context.Context) error { return task.Work(ctx, handler, options) })
	planned := (<-jobs).ScheduledAt
	equal(t, []any{planned.UnixMilli() % 200, time.Since(planned).Abs() < patience}, []any{int64(0), true})
}

func TestATransactionAndASpawnWaitForNoReplyBeforeTheirWrite(t *testing.T) {
	q, direct, p := withProxy(t, nil)
	task := quorate.DefineTask[int, string]("jobs", forADay).On(q)
	must(task.Submit(ctx, 1, nil))
	withoutReplies := func(write func() error) {
		before := field(direct, "QINFO", "jobs", "messages")
		written := make(chan error, 1)
		func() {
			p.replies.Lock()
			defer p.replies.Unlock()
			go func() { written <- write() }()
			eventually(t, func() bool { return field(direct, "QINFO", "jobs", "messages") > before })
		}()
		is(t, <-written, nil)
	}
	withoutReplies(func() error {
		var tx quorate.Tx
		return errors.Join(task.SubmitTx(ctx, &tx, 1, nil), errOf(q.Commit(ctx, &tx)))
	})
	inJob(t, q, "parents", func(ctx context.Context, job intJob) error {
		must(task.Spawn(ctx, job.Delivery, "loads the steps", 1, nil))
		withoutReplies(func() error { return errOf(task.Spawn(ctx, job.Delivery, "a", 1, nil)) })
		return nil
	})
}

func TestACommitOnlyWarnsIfItCannotRepairItsTopic(t *testing.T) {
	t.Parallel()
	_, url, options := startSecureNode(t)
	ops, log := connect(t, url, options), new(output)
	must(ops.Do(ctx, "ACL", "SETUSER", "shop", "on", ">a-long-password-too", "~jobs*", "+@all", "-qset"))
	options.Logger = slog.New(slog.NewTextHandler(log, nil))
	q := connect(t, regexp.MustCompile("ops:[^@]+").ReplaceAllString(url, "shop:a-long-password-too"), options)
	task := quorate.DefineTask[int, string]("jobs", forADay)
	must(task.On(ops).Submit(ctx, 1, nil))
	must(task.On(q).Submit(ctx, 1, nil))
	must(ops.Do(ctx, "QDEL", "jobs"))
	var tx quorate.Tx
	is(t, task.On(q).SubmitTx(ctx, &tx, 1, nil), nil)
	must(q.Commit(ctx, &tx))
	equal(t, []any{log.count("cannot set up"), field(ops, "QINFO", "jobs", "messages")}, []any{1, int64(1)})
}
