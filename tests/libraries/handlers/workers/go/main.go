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
	IsTask      bool   `json:"is_task"`
	InApp       bool   `json:"in_app"`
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
	return p.run(ctx, job.Delivery, string(job.Body))
}

func (p plan) handleTask(ctx context.Context, job *quorate.Job[string]) (string, error) {
	return p.run(ctx, job.Delivery, job.Body)
}

func (p plan) run(ctx context.Context, job *quorate.Delivery, body string) (string, error) {
	if body == "next" {
		_, err := job.Lock(ctx, job.Topic)
		return "done", err
	}
	event{"began", identity(job), job.Topic, job.Attempt, job.Failures}.report()
	job.OnOutcome(func(err error) {
		ended.Store(job, true)
		if err == nil {
			report("outcome", job, "")
		} else {
			report("outcome", job, err.Error())
		}
	})
	return "done", handlers[p.Handler](ctx, job)
}

func tickOrSteer(ctx context.Context, job *quorate.Job[[]byte]) error {
	if verb, topic, ok := strings.Cut(string(job.Body), " "); ok {
		return steer(ctx, verb, topic)
	}
	event{Event: "tick"}.report()
	return nil
}

func main() {
	var plans []plan
	check(json.Unmarshal([]byte(os.Args[2]), &plans))
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	var err error
	logger := slog.New(slog.NewTextHandler(logReporter{}, nil))
	client, err = quorate.Connect(ctx, "", &quorate.Options{Logger: logger})
	check(err)
	defer client.Close()
	var workers sync.WaitGroup
	var inApp []plan
	for _, p := range plans {
		if p.InApp {
			inApp = append(inApp, p)
			continue
		}
		limit := time.Duration(p.TimeLimitMS) * time.Millisecond
		options := &quorate.WorkOptions{Concurrency: p.Concurrency, TimeLimit: limit, Grace: grace}
		workers.Add(1)
		go func() {
			defer workers.Done()
			if p.IsTask {
				check(taskOf(p.Topic).Work(ctx, p.handleTask, options))
				return
			}
			check(quorate.NewTask[[]byte, string](client, p.Topic).Work(ctx, p.handle, options))
		}()
	}
	if len(inApp) > 0 {
		workers.Add(1)
		go func() {
			defer workers.Done()
			check(runApp(ctx, inApp))
		}()
	}
	check(quorate.NewTopic[[]byte](client, os.Args[1]).Work(ctx, tickOrSteer, nil))
	workers.Wait()
}
