package quorate_test

// Jobs with many entries: what a worker keeps of them, and SpawnMany.

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	quorate "github.com/quorate/quorate/client/go"
	"github.com/quorate/quorate/client/go/quoratetest"
)

// longJobs is a topic whose workers stand behind a proxy.
type longJobs struct {
	*quorate.Task[any, string]
	t         *testing.T
	q, behind *quorate.Client
	proxy     *proxy
}

func newLongJobs(t *testing.T) longJobs {
	behind, q, p := withProxy(t, nil)
	return longJobs{quorate.NewTask[any, string](q, "long"), t, q, behind, p}
}

func (l longJobs) start(handler func(context.Context, *quorate.Job[any]) (string, error)) {
	background(l.t, func(ctx context.Context) error {
		return quorate.NewTask[any, string](l.behind, "long").Work(ctx, handler, nil)
	})
}

// hits says for each QSTEPS with KNOWN whether the worker has known the job. Then its mark is not "0".
func (l longJobs) hits() (hits []bool) {
	l.proxy.requests.Lock()
	defer l.proxy.requests.Unlock()
	for _, rest := range strings.Split(string(l.proxy.requests.text), "KNOWN")[1:] {
		hits = append(hits, rest[0] > 1)
	}
	return hits
}

func (l longJobs) untilWaiting(handle *quorate.Handle[string], name string) {
	eventually(l.t, func() bool {
		return slices.ContainsFunc(must(l.q.Do(ctx, "QSTEPS", "long", fmt.Sprint(handle.ID()))).([]any), func(entry any) bool {
			row := entry.(map[string]any)
			return row["awaited"] == int64(1) && fmt.Sprintf("%s", row["name"]) == name
		})
	})
}

// manySteps are enough for a place in the worker's cache.
func manySteps(ctx context.Context, job *quorate.Job[any]) (values [][]byte) {
	for number := range 16 {
		values = append(values, must(quorate.Step(ctx, job.Delivery, fmt.Sprint("step ", number),
			func(context.Context) ([]byte, error) { return []byte{byte(job.Attempt)}, nil })))
	}
	return values
}

func TestAHandlerCannotChangeWhatALaterDeliveryGets(t *testing.T) {
	l := newLongJobs(t)
	handle := must(l.Submit(ctx, nil, nil))
	must(handle.Signal(ctx, "early", []byte{1}))
	l.start(func(ctx context.Context, job *quorate.Job[any]) (string, error) {
		values := append(manySteps(ctx, job), must(quorate.WaitFor[[]byte](ctx, job.Delivery, "early", 0)))
		for _, value := range values {
			value[0]++
		}
		if job.Attempt < 4 {
			return "", quorate.Postpone(0)
		}
		return string(slices.Concat(values...)), nil
	})
	equal(t, must(handle.Result(within(t, patience))), strings.Repeat("\x02", 17))
	equal(t, l.hits(), []bool{false, true, true})
}

func TestANameThatIsReplayedTwiceMakesADeadLetter(t *testing.T) {
	l := newLongJobs(t)
	l.start(func(ctx context.Context, job *quorate.Job[any]) (string, error) {
		if manySteps(ctx, job); job.Attempt == 1 {
			return "", quorate.Postpone(0)
		}
		return "", errOf(quorate.Step(ctx, job.Delivery, "step 7", one))
	})
	is(t, errOf(must(l.Submit(ctx, nil, nil)).Result(within(t, patience))), quorate.ErrJobFailed, "used twice")
}

func TestAChildThatWasKnownToHaveFailedIsRetried(t *testing.T) {
	l := newLongJobs(t)
	children := quorate.NewTask[any, string](l.q, "children")
	runChild := func(result string, err error) {
		is(t, children.Work(ctx, func(context.Context, *quorate.Job[any]) (string, error) { return result, err }, untilEmpty), nil)
	}
	var childID atomic.Int64
	l.start(func(ctx context.Context, job *quorate.Job[any]) (string, error) {
		manySteps(ctx, job)
		child := must(children.Spawn(ctx, job.Delivery, "child", nil, nil))
		childID.Store(child.ID())
		if err := job.Join(ctx, child); err != nil {
			return "", err
		}
		if _, err := quorate.WaitFor[any](ctx, job.Delivery, "go", 0); err != nil {
			return "", err
		}
		return child.Result(ctx)
	})
	handle := must(l.Submit(ctx, nil, nil))
	l.untilWaiting(handle, "child")
	runChild("", quorate.Reject(errors.New("not yet")))
	l.untilWaiting(handle, "go")
	equal(t, must(children.Retry(ctx, childID.Load())), 1)
	must(handle.Signal(ctx, "go", nil))
	l.untilWaiting(handle, "child")
	runChild("repaired", nil)
	equal(t, must(handle.Result(within(t, patience))), "repaired")
	equal(t, l.hits(), []bool{false, true, true})
}

func TestAKnownTimeoutIsOpenedAgain(t *testing.T) {
	l := newLongJobs(t)
	var timeouts atomic.Int64
	l.start(func(ctx context.Context, job *quorate.Job[any]) (string, error) {
		manySteps(ctx, job)
		answer, err := quorate.WaitFor[string](ctx, job.Delivery, "approval", time.Duration(timeouts.Load())*time.Hour-1)
		if !errors.Is(err, quorate.ErrWaitTimeout) {
			return answer, err
		}
		if timeouts.Add(1) == 2 {
			// The job dies as if in another worker, so this one keeps its entries.
			must(l.q.Do(context.WithoutCancel(ctx), "NACK", "long", fmt.Sprint(job.ID, "@", job.Attempt), "DEAD"))
		}
		return "", quorate.Postpone(0)
	})
	handle := must(l.Submit(ctx, nil, nil))
	is(t, errOf(handle.Result(within(t, patience))), quorate.ErrJobFailed)
	must(l.Retry(ctx, handle.ID()))
	l.untilWaiting(handle, "approval")
	must(handle.Signal(ctx, "approval", "yes"))
	equal(t, must(handle.Result(within(t, patience))), "yes")
	equal(t, timeouts.Load(), 2)
}

func TestTwoWorkersTakeTurns(t *testing.T) {
	l := newLongJobs(t)
	var runs atomic.Int64
	handlerOf := func(me int64) func(context.Context, *quorate.Job[any]) (string, error) {
		return func(ctx context.Context, job *quorate.Job[any]) (turns string, _ error) {
			if runs.Load()%2 != me {
				return "", quorate.Postpone(0)
			}
			manySteps(ctx, job)
			for number := range 6 {
				turns += must(quorate.Step(ctx, job.Delivery, fmt.Sprint("turn ", number), func(context.Context) (string, error) {
					runs.Add(1)
					return fmt.Sprint(me), nil
				}))
				if runs.Load()%2 != me {
					return "", quorate.Postpone(0)
				}
			}
			return turns, nil
		}
	}
	l.start(handlerOf(0))
	background(t, func(ctx context.Context) error { return l.Work(ctx, handlerOf(1), nil) })
	equal(t, must(must(l.Submit(ctx, nil, nil)).Result(within(t, patience))), "010101")
	equal(t, runs.Load(), 6)
	equal(t, l.hits(), []bool{false, true, true})
}

func TestTheLeastRecentlyUsedJobMakesRoomAndSoDoesOneThatEnds(t *testing.T) {
	l := newLongJobs(t)
	l.start(func(ctx context.Context, job *quorate.Job[any]) (string, error) {
		job.LimitCache(60_000) // Two jobs fit.
		manySteps(ctx, job)
		must(quorate.Step(ctx, job.Delivery, "large", func(context.Context) ([]byte, error) { return make([]byte, 20_000), nil }))
		for number := 0; ; number++ {
			if ends, err := quorate.WaitFor[bool](ctx, job.Delivery, fmt.Sprint(number), 0); ends || err != nil {
				return "", err
			}
		}
	})
	handles, wakes := map[rune]*quorate.Handle[string]{}, map[rune]int{}
	for _, name := range "abc" {
		handles[name] = must(l.Submit(ctx, nil, nil))
		l.untilWaiting(handles[name], "0")
	}
	wake := func(names string) {
		for _, name := range names {
			must(handles[name].Signal(ctx, fmt.Sprint(wakes[name]), false))
			wakes[name]++
			l.untilWaiting(handles[name], fmt.Sprint(wakes[name]))
		}
	}
	wake("abacab")
	equal(t, l.hits(), []bool{false, false, true, false, true, false})
	must(handles['b'].Signal(ctx, fmt.Sprint(wakes['b']), true))
	must(handles['b'].Result(within(t, patience)))
	wake("ca")
	equal(t, l.hits()[6:], []bool{true, false, true})
}

func TestSpawnManyCompletesWhatSingleSpawnsHaveBegun(t *testing.T) {
	task := quorate.NewTask[string, string](client(t), "family")
	handle := must(task.Submit(ctx, "parent", &quorate.PublishOptions{Tenant: "acme"}))
	background(t, func(ctx context.Context) error {
		return task.Work(ctx, func(ctx context.Context, job *quorate.Job[string]) (results string, _ error) {
			if job.Body != "parent" {
				return fmt.Sprintf("%s/%s/%s ", job.Body, job.Tenant, job.Headers["a"]), nil
			}
			if job.Attempt == 1 {
				must(task.Spawn(ctx, job.Delivery, "n 1", "y", nil))
				return "", quorate.Postpone(0)
			}
			none := must(task.SpawnMany(ctx, job.Delivery, "none", nil, nil))
			options := &quorate.PublishOptions{Headers: map[string]string{"a": "b"}}
			children := must(task.SpawnMany(ctx, job.Delivery, "n", []string{"x", "y", "z"}, options))
			if err := job.Join(ctx, none, children); err != nil {
				return "", err
			}
			for _, child := range children {
				results += must(child.Result(ctx))
			}
			return results, nil
		}, nil)
	})
	equal(t, must(handle.Result(within(t, patience))), "x/acme/b y/acme/ z/acme/b ")
}

func TestSeveralBatchesPassTheHooksAndOutlastALostConnection(t *testing.T) {
	var hooked atomic.Int64
	var p *proxy
	q, direct, p := withProxy(t, &quorate.Options{Hooks: []quorate.Hook{{
		Publish: func(ctx context.Context, _ string, _ map[string]string, next func(context.Context) error) error {
			err := next(ctx)
			if hooked.Add(1) == 1 {
				p.disconnect()
			}
			return err
		},
	}}})
	bodies := make([]int, 300)
	for at := range bodies {
		bodies[at] = at
	}
	handle := must(quorate.NewTask[any, []int64](direct, "parents").Submit(ctx, nil, nil))
	is(t, quorate.NewTask[any, []int64](q, "parents").Work(ctx, func(ctx context.Context, job *quorate.Job[any]) (ids []int64, _ error) {
		for _, child := range must(quorate.NewTask[int, any](q, "children").SpawnMany(ctx, job.Delivery, "n", bodies, nil)) {
			ids = append(ids, child.ID())
		}
		return ids, nil
	}, &quorate.WorkOptions{UntilEmpty: true, Detached: true}), nil)
	stored := map[int64]string{}
	for info, err := range quorate.NewTopic[int](direct, "children").Jobs(ctx, "") {
		stored[info.ID] = string(must(info, err).Body)
	}
	ids := must(handle.Result(ctx))
	equal(t, []int{len(ids), len(stored), int(hooked.Load())}, []int{300, 300, 300})
	for at, id := range ids {
		equal(t, stored[id], fmt.Sprint(at))
	}
}

func TestAFaultOfSpawnManyEndsOnlyItsJob(t *testing.T) {
	t.Parallel()
	q := connect(t, quoratetest.Start(t), &quorate.Options{Hooks: []quorate.Hook{{
		Publish: func(ctx context.Context, topic string, _ map[string]string, next func(context.Context) error) error {
			if topic == "panic" {
				panic("in the hook")
			}
			return next(ctx)
		},
	}}})
	parents := quorate.NewTopic[string](q, "parents")
	handler := func(ctx context.Context, job *quorate.Job[string]) error {
		name, bodies := "n", make([]any, 20)
		switch job.Body {
		case "twice":
			must(quorate.Step(ctx, job.Delivery, "n 1", one))
		case "name":
			name = strings.Repeat("n", 255)
		case "body":
			bodies[19] = make(chan int)
		case "limit":
			for number := range 8 {
				must(quorate.Step(ctx, job.Delivery, fmt.Sprint(number), func(context.Context) ([]byte, error) {
					return make([]byte, 1<<20-200), nil
				}))
			}
		}
		return errOf(quorate.NewTask[any, any](q, job.Body).SpawnMany(ctx, job.Delivery, name, bodies, nil))
	}
	for fault, reason := range map[string]string{
		"twice": `"n 1" is used twice`, "name": "1 to 256 bytes", "body": "chan int", "panic": "in the hook",
		"limit": "a job can have at most",
	} {
		id := must(parents.Publish(ctx, fault, nil))
		is(t, parents.Work(ctx, handler, untilEmpty), nil)
		if got := must(parents.Job(ctx, id)).Reason; !strings.Contains(got, reason) {
			t.Errorf("the reason %q lacks %q", got, reason)
		}
		equal(t, field(q, "QINFO", fault, "messages"), 0)
	}
}
