package main

// The calls of named_jobs.py.

import (
	"context"
	"time"

	quorate "github.com/quorate/quorate/client/go"
)

func keep(_ context.Context, name string, _ []string) error {
	settings := quorate.TopicSettings{History: 1000, HistoryFor: time.Hour, Dedup: time.Millisecond}
	return report(topic(name).Configure(always, settings), "kept", name)
}

func order(_ context.Context, name string, args []string) error {
	handle, err := task(name).Submit(always, []byte(args[1]), &quorate.PublishOptions{Name: args[0]})
	if err != nil {
		return err
	}
	isDuplicate, _ := handle.Duplicate()
	return report(nil, "ordered", name, handle.ID(), map[bool]int{true: 1}[isDuplicate])
}

func steer(_ context.Context, name string, args []string) error {
	handle, err := task(name).Find(always, args[0])
	if err != nil {
		return err
	}
	state, err := handle.State(always)
	if err != nil {
		return err
	}
	words := []any{"steered", name, handle.ID(), state}
	for event, err := range handle.History(always) {
		if err != nil {
			return err
		}
		words = append(words, event.Outcome)
	}
	switch args[1] {
	case "retry":
		_, err = handle.RetryWith(always, &quorate.RetryOptions{Children: true})
	case "cancel":
		_, err = handle.Cancel(always, &quorate.RemoveOptions{Children: true})
	}
	return report(err, words...)
}
