package main

// The calls that need names and histories.

import (
	"context"
	"fmt"

	quorate "github.com/quorate/quorate/client/go"
)

func identity(job *quorate.Delivery) string {
	key, err := job.IdempotencyKey("began")
	check(err)
	return job.Name + " " + key
}

func steer(ctx context.Context, verb, topic string) error {
	task := quorate.NewTask[[]byte, string](client, topic)
	handle, err := task.Find(ctx, "program")
	if err == nil {
		err = reportFinding(ctx, handle, topic)
	}
	if err != nil || verb == "look" {
		return err
	}
	again, err := task.Submit(ctx, []byte("program"), &quorate.PublishOptions{Name: "program"})
	if err != nil {
		return err
	}
	if isDuplicate, _ := again.Duplicate(); isDuplicate {
		event{Event: "duplicate", Text: fmt.Sprint(again.ID()), Topic: topic}.report()
	}
	if verb == "retry" {
		_, err = handle.RetryWith(ctx, &quorate.RetryOptions{Children: true})
	} else {
		_, err = handle.Cancel(ctx, &quorate.RemoveOptions{Children: true})
	}
	return err
}

func reportFinding(ctx context.Context, handle *quorate.Handle[string], topic string) error {
	state, err := handle.State(ctx)
	if err != nil {
		return err
	}
	text := fmt.Sprintf("%d %s", handle.ID(), state)
	for found, err := range handle.History(ctx) {
		if err != nil {
			return err
		}
		text += " " + string(found.Outcome)
	}
	event{Event: "found", Text: text, Topic: topic}.report()
	return nil
}
