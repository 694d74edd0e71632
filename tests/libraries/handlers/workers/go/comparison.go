package main

// What only the comparison with a release uses.

import (
	"context"
	"errors"
	"fmt"
	"strings"

	quorate "github.com/quorate/quorate/client/go"
)

func child(ctx context.Context, job *quorate.Job[[]byte]) (string, error) {
	name := string(job.Body)
	parentTopic := strings.TrimSuffix(job.Topic, ":children")
	event{Event: "child", Text: fmt.Sprintf("%d %s", job.ID, name), Topic: parentTopic}.report()
	if err := job.SetProgress(ctx, name); err != nil {
		return "", err
	}
	if strings.HasPrefix(name, "bad") {
		return "", quorate.Reject(errors.New(name))
	}
	if strings.HasPrefix(name, "endless") {
		return quorate.WaitFor[string](ctx, job.Delivery, "never", 0)
	}
	return resultOf(name), nil
}

func ask(ctx context.Context, verb, topic string, id int64) (any, error) {
	handle := quorate.NewTask[[]byte, string](client, topic).Handle(id)
	switch verb {
	case "remove":
		return quorate.NewTopic[[]byte](client, topic).Remove(ctx, id)
	case "cancel":
		return handle.Cancel(ctx, &quorate.RemoveOptions{Children: true})
	case "state":
		return handle.State(ctx)
	case "result":
		return handle.Result(ctx)
	default:
		var progress any
		err := handle.Progress(ctx, &progress)
		return progress, err
	}
}

func reportAnswer(answer any, err error) {
	text := fmt.Sprint(answer)
	switch {
	case errors.Is(err, quorate.ErrNotFound):
		text = "ErrNotFound"
	case errors.Is(err, quorate.ErrJobFailed):
		text = "ErrJobFailed"
	case err != nil:
		text = err.Error()
	case strings.HasSuffix(text, "_"):
		text = fmt.Sprintf("%s in %d bytes", strings.TrimRight(text, "_"), len(text))
	}
	event{Event: "answer", Text: text}.report()
	event{Event: "tick"}.report()
}
