package main

// The calls that need tasks.

import (
	"context"
	"time"

	quorate "github.com/quorate/quorate/client/go"
)

func definitionOf(topic string) quorate.TaskDefinition[string, string] {
	return quorate.DefineTask[string, string](topic, quorate.TaskOptions{Keep: time.Hour})
}

func taskOf(topic string) *quorate.Task[string, string] { return definitionOf(topic).On(client) }

// receive expects a message exactly if it has no timeout.
func receive(ctx context.Context, job *quorate.Delivery, name string, timeout time.Duration) error {
	message, ok, err := quorate.Receive[string](ctx, job, name, timeout)
	if !ok {
		message = "a timeout"
	}
	if timeout > 0 {
		return expect(job, "a timeout", message, err)
	}
	return expect(job, bare(name), message, err)
}
