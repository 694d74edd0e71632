// Runs generated handlers with the Go library. ../../README.md describes the arguments and events.
// The runner adds a file that fills the map of handlers.
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"log"
	"log/slog"
	"os"
	"os/signal"
	"strings"
	"sync"
	"syscall"
	"time"

	quorate "github.com/quorate/quorate/client/go"
)

const grace = 100 * time.Millisecond

type handler = func(context.Context, *quorate.Delivery) error

var (
	handlers = map[string]handler{}
	client   *quorate.Client
	ended    sync.Map // Has the deliveries whose outcome is known.
)

type plan struct {
	Handler     string `json:"handler"`
	Topic       string `json:"topic"`
	Concurrency int    `json:"concurrency"`
	TimeLimitMS int    `json:"time_limit_ms"`
}

type event struct {
	Event    string `json:"event"`
	Text     string `json:"text"`
	Topic    string `json:"topic,omitempty"`
	Attempt  int    `json:"attempt,omitempty"`
	Failures int    `json:"failures"`
}

func (e event) report() {
	e.Text = fmt.Sprintf("%.500s", e.Text)
	check(json.NewEncoder(os.Stdout).Encode(e))
}

func report(name string, job *quorate.Delivery, text string) {
	event{Event: name, Text: text, Topic: job.Topic, Attempt: job.Attempt}.report()
}

type logReporter struct{}

func (logReporter) Write(line []byte) (int, error) {
	_, text, _ := strings.Cut(string(line), "msg=")
	event{Event: "log", Text: strings.TrimSpace(text)}.report()
	return len(line), nil
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func (p plan) handle(ctx context.Context, job *quorate.Job[[]byte]) (string, error) {
	if string(job.Body) == "next" {
		_, err := job.Lock(ctx, job.Topic)
		return "done", err
	}
	key, err := job.IdempotencyKey("began")
	check(err)
	event{"began", job.Name + " " + key, job.Topic, job.Attempt, job.Failures}.report()
	job.OnOutcome(func(err error) {
		ended.Store(job.Delivery, true)
		if err == nil {
			report("outcome", job.Delivery, "")
		} else {
			report("outcome", job.Delivery, err.Error())
		}
	})
	return "done", handlers[p.Handler](ctx, job.Delivery)
}

func tickOrSteer(ctx context.Context, job *quorate.Job[[]byte]) error {
	verb, topic, _ := strings.Cut(string(job.Body), " ")
	if verb == "" {
		event{Event: "tick"}.report()
		return nil
	}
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

func main() {
	var plans []plan
	check(json.Unmarshal([]byte(os.Args[2]), &plans))
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	var err error
	logger := slog.New(slog.NewTextHandler(logReporter{}, nil))
	client, err = quorate.Connect(ctx, "", &quorate.Options{Strict: true, Logger: logger})
	check(err)
	defer client.Close()
	var workers sync.WaitGroup
	for _, p := range plans {
		limit := time.Duration(p.TimeLimitMS) * time.Millisecond
		options := &quorate.WorkOptions{Concurrency: p.Concurrency, TimeLimit: limit, Grace: grace}
		workers.Add(1)
		go func() {
			defer workers.Done()
			check(quorate.NewTask[[]byte, string](client, p.Topic).Work(ctx, p.handle, options))
		}()
	}
	check(quorate.NewTopic[[]byte](client, os.Args[1]).Work(ctx, tickOrSteer, nil))
	workers.Wait()
}
