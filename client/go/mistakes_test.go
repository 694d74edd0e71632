package quorate_test

// tests/libraries/apps has the mistakes that all libraries share.

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"sync"
	"testing"
	"time"

	quorate "github.com/quorate/quorate/client/go"
)

func TestALockOfTheClientGuardsTheTransactionOrTheJobDies(t *testing.T) {
	q, _ := onSharedNode(t)
	for kind, isMistake := range map[string]bool{
		"own context": true, "other context": true, "other goroutine": false, "around the run": false, "around a step": false,
		"only the read": true, "read again": false, "semaphore": false,
	} {
		name := newTopic(t)
		topic := quorate.NewTopic[int](q, name)
		must(topic.Publish(ctx, 1, nil))
		take := func(ctx context.Context) *quorate.Lock { return must(q.Lock(ctx, name, nil)) }
		if kind == "semaphore" {
			take = func(ctx context.Context) *quorate.Lock {
				return must(q.Lock(ctx, name, &quorate.LockOptions{Slots: 3}))
			}
		}
		if kind == "around the run" {
			defer take(ctx).Unlock(ctx)
		}
		is(t, topic.Work(ctx, func(ofJob context.Context, job intJob) error {
			write := func(context.Context) (any, error) {
				job.Tx().Increment(name, 1)
				return nil, nil
			}
			switch kind {
			case "own context", "semaphore":
				defer take(ofJob).Unlock(ctx)
			case "other context":
				defer take(ctx).Unlock(ctx)
			case "other goroutine":
				taken := make(chan *quorate.Lock)
				go func() { taken <- take(ctx) }()
				defer (<-taken).Unlock(ctx)
			case "only the read", "read again":
				lock := take(ofJob)
				must(q.GetVersioned(ofJob, name))
				is(t, lock.Unlock(ctx), nil)
				if kind == "read again" {
					must(job.Lock(ofJob, name))
					must(q.GetVersioned(ofJob, name))
				}
			case "around a step":
				defer take(ofJob).Unlock(ctx)
				return errOf(quorate.Step(ofJob, job.Delivery, "deposit", write))
			}
			return errOf(write(ofJob))
		}, untilEmpty), nil)
		hasAdvice := strings.Contains(fmt.Sprint(reasonsOfTheDead(topic)), "job.Lock")
		equal(t, []any{kind, hasAdvice, must(q.Exists(ctx, name))}, []any{kind, isMistake, !isMistake})
	}
}

func TestEachWayToPublishTheOwnNameMakesADeadLetter(t *testing.T) {
	q, _ := onSharedNode(t)
	for _, way := range []string{"Do", "Commit", "ID", "direct ID"} {
		name := newTopic(t)
		topic := quorate.NewTopic[int](q, name)
		options := &quorate.PublishOptions{Name: "first"}
		if strings.HasSuffix(way, "ID") {
			options = &quorate.PublishOptions{ID: "first"}
		}
		must(topic.Publish(ctx, 1, options))
		is(t, topic.Work(ctx, func(ctx context.Context, job intJob) error {
			job.Tx().Increment(name, 1)
			switch way { // The handler ignores each error.
			case "Do":
				job.Tx().Do("pub", name, 2, "header", "name", "x", "name", "first")
			case "Commit":
				var tx quorate.Tx
				_ = topic.PublishTx(ctx, &tx, 2, options)
				_, _ = q.Commit(ctx, &tx)
			case "ID":
				_ = topic.PublishTx(ctx, job.Tx(), 2, options)
			default:
				_, _ = topic.Publish(ctx, 2, options)
			}
			return nil
		}, untilEmpty), nil)
		hasAdvice := strings.Contains(fmt.Sprint(reasonsOfTheDead(topic)), `its own name "first"`)
		equal(t, []any{way, hasAdvice, must(q.Exists(ctx, name))}, []any{way, true, false})
	}
}

func TestADeadLetterStaysIfItsHandlerPublishesItsName(t *testing.T) {
	q, _ := onSharedNode(t)
	name := newTopic(t)
	topic := quorate.NewTopic[int](q, name)
	must(topic.Publish(ctx, 1, &quorate.PublishOptions{Name: "first"}))
	is(t, topic.Work(ctx, func(context.Context, intJob) error { return quorate.Reject(nil) }, untilEmpty), nil)
	is(t, quorate.NewTopic[int](q, name+".dlq").Work(ctx, func(ctx context.Context, job intJob) error {
		return topic.PublishTx(ctx, job.Tx(), job.Body, &quorate.PublishOptions{Name: job.Name})
	}, untilEmpty), nil)
	equal(t, field(q, "QINFO", name+".dlq", "messages"), 1)
}

func TestAJobForATransactionThatHasCommittedIsRefused(t *testing.T) {
	q, _ := onSharedNode(t)
	var tx *quorate.Tx
	inJob(t, q, newTopic(t), func(_ context.Context, job intJob) error {
		tx = job.Tx()
		return nil
	})
	is(t, quorate.NewTopic[int](q, "late").PublishTx(ctx, tx, 1, nil), quorate.ErrInvalid, "after the handler had returned")
}

func TestEachCommandOfAStrayGoroutineIsCommittedOrReported(t *testing.T) {
	q, log := onSharedNode(t)
	const jobs = 300
	name := newTopic(t)
	topic := quorate.NewTopic[int](q, name)
	publishMany(q, topic, jobs)
	must(q.Increment(ctx, name, 0))
	var strays sync.WaitGroup
	is(t, topic.Work(ctx, func(_ context.Context, job intJob) error {
		strays.Go(func() { job.Tx().Increment(name, 1) })
		return nil
	}, untilEmpty), nil)
	strays.Wait()
	equal(t, must(q.Increment(ctx, name, 0))+int64(log.count(`level=ERROR msg="quorate: a command for job.Tx came after`)), jobs)
}

func TestAProgramThatDiesJustBeforeTheStopIsNoFailure(t *testing.T) {
	q, _ := onSharedNode(t)
	topic := quorate.NewTopic[int](q, newTopic(t))
	id := must(topic.Publish(ctx, 1, nil))
	running, stop := context.WithCancel(ctx)
	defer stop()
	is(t, topic.Work(running, func(context.Context, intJob) error {
		err := exec.Command("sh", "-c", "kill -TERM $$").Run()
		time.AfterFunc(5*time.Millisecond, stop)
		return fmt.Errorf("cannot convert: %v", err)
	}, nil), nil)
	equal(t, stateOf(topic, id), "ready 0")
}

func TestAFailureOfAChildIsStoredIfTheHandlerCatchesItAndReturns(t *testing.T) {
	q, _ := onSharedNode(t)
	task := quorate.DefineTask[int, int](newTopic(t), forADay).On(q)
	parent := must(task.Submit(ctx, 1, nil))
	is(t, task.Work(ctx, func(ctx context.Context, job intJob) (int, error) {
		if job.Body == 0 {
			return 0, quorate.Reject(nil)
		}
		child := must(task.Spawn(ctx, job.Delivery, "ship", 0, nil))
		if err := job.Join(ctx, child); err != nil {
			return 0, err
		}
		is(t, errOf(child.Result(ctx)), quorate.ErrStepFailed)
		return 1, nil
	}, untilEmpty), nil)
	var kinds []string
	for _, entry := range pull(t, task.History(ctx, quorate.HistoryFilter{Job: parent.ID()}))().Entries {
		kinds = append(kinds, entry.Kind)
	}
	equal(t, kinds, []string{"child", "step"})
}

func TestTheIdentitiesOfFollowUpJobs(t *testing.T) {
	var vectors struct {
		Cases []struct {
			Salt                               int64  `json:",string"`
			FirstID                            int64  `json:"first_id,string"`
			FollowUpTopic                      string `json:"follow_up_topic"`
			Topic, Group, Step, Name, Identity string
			Number                             int
			Body                               string
		}
	}
	is(t, json.Unmarshal(must(os.ReadFile("../../tests/data/follow_up_identities.json")), &vectors), nil)
	equal(t, len(vectors.Cases) > 0, true)
	for _, it := range vectors.Cases {
		parent := quorate.JobWith(it.Salt, it.Topic, it.Group, it.FirstID)
		equal(t, parent.FollowUpIdentity(it.Step, it.FollowUpTopic, it.Name, it.Number, strings.Fields(it.Body)...), it.Identity)
	}
}
