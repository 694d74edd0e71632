package main

// The activities for the tables and the deploy.

import (
	"context"
	"errors"
	"fmt"
	"math/big"
	"strconv"
	"strings"
	"time"

	quorate "github.com/quorate/quorate/client/go"
)

var errPlanned = errors.New("a planned failure")

func task(name string) *quorate.Task[[]byte, any] { return quorate.NewTask[[]byte, any](q, name) }

func obey(stop context.Context, name string, args []string) error {
	return task(name).Work(stop, func(ctx context.Context, j *job) (result any, err error) {
		j.OnOutcome(func(err error) { fmt.Println("outcome", name, kindOfOutcome(err)) })
		if letter := j.DeadLetter; letter != nil {
			fmt.Println("obeys", name, letter.Topic, letter.Group, letter.Reason)
		} else {
			fmt.Println("obeys", name)
		}
		for _, step := range strings.Split(string(j.Body), "+") {
			if result, err = takeStep(ctx, j, step); err != nil {
				break
			}
		}
		return result, err
	}, &quorate.WorkOptions{Lease: millis(args[0]), TimeLimit: millis(args[1])})
}

func kindOfOutcome(err error) string {
	switch {
	case err == nil:
		return "ok"
	case errors.Is(err, quorate.ErrPostponed):
		return "postponed"
	}
	return "error"
}

func takeStep(ctx context.Context, j *job, step string) (any, error) {
	step, days, _ := strings.Cut(step, "-")
	delay := max(time.Duration(number(days))*24*time.Hour, time.Hour)
	switch step {
	case "write":
		j.Tx().Increment(j.Topic+":done", 1)
	case "forward":
		return nil, topic(j.Topic+":next").PublishTx(ctx, j.Tx(), nil, nil)
	case "share":
		return nil, topic(j.Topic+":next").PublishTx(ctx, j.Tx(), nil, &quorate.PublishOptions{Tenant: "acme"})
	case "headers":
		headers := map[string]string{}
		for number := range 33 {
			headers[fmt.Sprint("h", number)] = ""
		}
		return nil, topic(j.Topic+":next").PublishTx(ctx, j.Tx(), nil, &quorate.PublishOptions{Headers: headers})
	case "watch":
		j.Tx().Watch(j.Topic+":watched", 0)
	case "fence":
		j.Tx().Do("FENCE", j.Topic+":lock", 1)
	case "lock":
		_, err := j.Lock(ctx, j.Topic+":lock")
		return nil, report(err, "locked", j.Topic)
	case "gate":
		for isOpen := false; !isOpen; time.Sleep(30 * time.Millisecond) {
			isOpen, _ = q.Exists(always, j.Topic+":gate")
		}
	case "hang":
		<-ctx.Done()
	case "raise":
		return nil, errPlanned
	case "reject":
		return nil, quorate.Reject(errPlanned)
	case "retry":
		return nil, quorate.RetryAfter(delay, nil)
	case "postpone":
		return nil, quorate.Postpone(delay)
	case "large":
		return strings.Repeat("x", 9<<20), nil
	case "medium":
		return strings.Repeat("x", 600<<10), nil
	case "function":
		return time.Sleep, nil
	}
	return nil, nil
}

func ask(_ context.Context, name string, args []string) error {
	handle, err := task(name).Submit(always, []byte(args[0]), nil)
	if err != nil {
		return err
	}
	fmt.Println("submitted", name, handle.ID())
	switch _, err = handle.Result(always); {
	case errors.Is(err, quorate.ErrJobFailed):
		return report(nil, "answer", name, "failed", strings.Join(strings.Fields(err.Error()), " "))
	case errors.Is(err, quorate.ErrNotFound):
		return report(nil, "answer", name, "gone")
	}
	return report(err, "answer", name, "result")
}

func errorOf[T any](_ T, err error) error { return err }

// makeCall takes the value as a number, or as the nanoseconds of a time.
func makeCall(name, call string, value int64) error {
	t, d, n := topic(name), time.Duration(value), int(value)
	switch call {
	case "set_ttl":
		return q.Set(always, name, nil, &quorate.SetOptions{TTL: d})
	case "transaction_ttl":
		var tx quorate.Tx
		tx.Set(name, nil, &quorate.SetOptions{TTL: d})
		return errorOf(q.Commit(always, &tx))
	case "expire":
		return errorOf(q.Expire(always, name, d))
	case "delay":
		return errorOf(t.Publish(always, nil, &quorate.PublishOptions{Delay: d}))
	case "message_ttl":
		return errorOf(t.Publish(always, nil, &quorate.PublishOptions{TTL: d}))
	case "result_ttl":
		return errorOf(task(name).Submit(always, nil, &quorate.PublishOptions{ResultTTL: d}))
	case "lock_ttl":
		return errorOf(q.Lock(always, name, &quorate.LockOptions{TTL: d}))
	case "increment":
		return errorOf(q.Increment(always, name, value))
	case "priority":
		return errorOf(t.Publish(always, nil, &quorate.PublishOptions{Priority: &n}))
	case "slots":
		return errorOf(q.Lock(always, name, &quorate.LockOptions{Slots: n}))
	}
	return t.Configure(always, map[string]quorate.TopicSettings{
		"backoff":      {Backoff: []time.Duration{d}},
		"dedup":        {Dedup: d},
		"rate_time":    {Rate: 7, RatePer: d},
		"max_failures": {MaxFailures: n},
		"max_length":   {MaxLength: n},
		"key_limit":    {KeyLimit: n},
		"max_leased":   {MaxLeased: n},
		"rate":         {Rate: n, RatePer: time.Second},
	}[call])
}

func attempt(_ context.Context, name string, args []string) error {
	call, unit := args[0], args[2]
	value, isNumber := new(big.Rat).SetString(args[1])
	if isNumber && unit == "ms" {
		value.Mul(value, big.NewRat(int64(time.Millisecond), 1))
	}
	// A field that is 0 selects its default.
	takesZero := call == "expire" || call == "backoff" || call == "increment" || call == "priority"
	if !isNumber || !value.IsInt() || !value.Num().IsInt64() || value.Sign() == 0 && !takesZero {
		return report(nil, "attempted", name, "unable")
	}
	err := makeCall(name, call, value.Num().Int64())
	if refusal := new(quorate.ServerError); errors.Is(err, quorate.ErrInvalid) || errors.As(err, &refusal) {
		return report(nil, "attempted", name, "refused")
	}
	return report(err, "attempted", name, "accepted")
}

func serve(stop context.Context, name string, args []string) error {
	rung := make(chan error)
	go func() {
		rung <- topic(name+":clock").Work(stop, ring, &quorate.WorkOptions{
			Schedules: []quorate.Schedule{{Name: "clock", Every: millis(args[1])}},
		})
	}()
	options := &quorate.WorkOptions{Concurrency: 4, Grace: 500 * time.Millisecond}
	if args[0] == "old" {
		return errors.Join(quorate.NewTopic[oldOrder](q, name).Work(stop, handleOld, options), <-rung)
	}
	return errors.Join(quorate.NewTopic[newOrder](q, name).Work(stop, handleNew, options), <-rung)
}

type oldOrder struct{ Order int }
type newOrder struct{ Order any }

func handleOld(ctx context.Context, j *quorate.Job[oldOrder]) error {
	j.Tx().Increment(j.Topic+":done:"+strconv.Itoa(j.Body.Order), 1)
	if j.Body.Order == 0 {
		fmt.Println("hangs", j.Topic)
		<-ctx.Done()
	}
	return nil
}

func handleNew(_ context.Context, j *quorate.Job[newOrder]) error {
	j.Tx().Increment(fmt.Sprint(j.Topic, ":done:", j.Body.Order), 1)
	return nil
}

func ring(_ context.Context, j *job) error {
	j.Tx().Increment(j.Topic+":done:"+string(j.Body), 1)
	j.OnOutcome(func(err error) { _ = report(err, "rang", j.Topic, string(j.Body)) })
	return nil
}
