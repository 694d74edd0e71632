// The relay in Go. languages.test.mjs describes it.
package main

import (
	"context"
	"log"

	quorate "github.com/quorate/quorate/client/go"
)

type parcel struct {
	Value any      `json:"value"`
	Route []string `json:"route"`
}

func relay(ctx context.Context, q *quorate.Client, job *quorate.Job[parcel]) ([]any, error) {
	value, route := job.Body.Value, job.Body.Route
	stored, err := quorate.Step(ctx, job.Delivery, "keep", func(context.Context) (any, error) { return value, nil })
	if err != nil {
		return nil, err
	}
	signal, err := quorate.WaitFor[any](ctx, job.Delivery, "value", 0)
	if err != nil || len(route) == 0 {
		return []any{value, stored, signal}, err
	}
	task := quorate.NewTask[parcel, []any](q, route[0])
	child, err := task.Spawn(ctx, job.Delivery, "next", parcel{value, route[1:]}, nil)
	if err != nil {
		return nil, err
	}
	_, err = quorate.Step(ctx, job.Delivery, "signal", func(context.Context) (any, error) {
		job.Tx().Signal(route[0], child.ID(), "value", signal)
		return nil, nil
	})
	if err != nil {
		return nil, err
	}
	later, err := child.Result(ctx)
	return append([]any{value, stored, signal}, later...), err
}

func main() {
	q, err := quorate.New("", nil)
	if err != nil {
		log.Fatal(err)
	}
	handler := func(ctx context.Context, job *quorate.Job[parcel]) ([]any, error) { return relay(ctx, q, job) }
	task := quorate.NewTask[parcel, []any](q, "{relay}go")
	log.Fatal(task.Work(context.Background(), handler, &quorate.WorkOptions{Concurrency: 16}))
}
