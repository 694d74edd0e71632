// The program of ../README.md.
package main

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"os"
	"os/signal"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	quorate "github.com/quorate/quorate/client/go"
)

type plan struct {
	Concurrency    int         `json:"concurrency"`
	GraceMS        int         `json:"grace_ms"`
	Only           []string    `json:"only"`
	HealthAddress  string      `json:"health_address"`
	UntilEmpty     bool        `json:"until_empty"`
	WithoutHandler bool        `json:"without_handler"`
	Defaults       optionsPlan `json:"defaults"`
	MaxCrashes     any         `json:"max_crashes"`
	DeadTTLMS      any         `json:"dead_ttl_ms"`
	Tasks          []struct {
		optionsPlan
		Topic   string `json:"topic"`
		Plain   bool   `json:"plain"`
		Group   string `json:"group"`
		EveryMS int    `json:"every_ms"`
	} `json:"tasks"`
}

type optionsPlan struct {
	Concurrency int `json:"concurrency"`
	TimeLimitMS int `json:"time_limit_ms"`
	LockWaitMS  int `json:"lock_wait_ms"`
	LeaseMS     int `json:"lease_ms"`
}

func (p optionsPlan) options() *quorate.HandlerOptions {
	return &quorate.HandlerOptions{
		Concurrency: p.Concurrency, TimeLimit: millis(p.TimeLimitMS), LockWait: millis(p.LockWaitMS), Lease: millis(p.LeaseMS),
	}
}

type fields = map[string]any

var (
	gates      sync.Map
	errPlanned = errors.New("a planned failure")
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func millis(count int) time.Duration { return time.Duration(count) * time.Millisecond }

func report(event string, details fields) {
	details["event"] = event
	must(os.Stdout.Write(append(must(json.Marshal(details)), '\n')))
}

type logReporter struct{}

func (logReporter) Write(line []byte) (int, error) {
	level := "warning"
	if strings.Contains(string(line), " level=ERROR ") {
		level = "error"
	}
	report("log", fields{"level": level, "text": string(line)})
	return len(line), nil
}

// gate returns a channel that is closed when the gate opens.
func gate(name string) chan struct{} {
	opened, _ := gates.LoadOrStore(name, make(chan struct{}))
	return opened.(chan struct{})
}

func taskOf(topic string) quorate.TaskDefinition[string, string] {
	return quorate.DefineTask[string, string](topic, quorate.TaskOptions{Keep: time.Hour, Message: ""})
}

// A job is that of a task or of a plain topic.
type job struct {
	*quorate.Delivery
	body    string
	isPlain bool
}

func obeyAll(ctx context.Context, job job, body string) (result string, err error) {
	for _, part := range strings.Split(body, " ; ") {
		if result, err = obey(ctx, job, part); err != nil {
			break
		}
	}
	return result, err
}

// named splits "NAME BODY…".
func named(words string) (body string, _ *quorate.PublishOptions) {
	name, body, _ := strings.Cut(words, " ")
	return body, &quorate.PublishOptions{Name: strings.TrimPrefix(name, "-")}
}

func spawnMany(ctx context.Context, job job, topic string, bodies []string) (string, error) {
	children, err := taskOf(topic).On(job.Client()).SpawnMany(ctx, job.Delivery, "part", bodies, nil)
	if err != nil {
		return "", err
	}
	if err := job.Join(ctx, children); err != nil {
		return "", err
	}
	results := make([]string, len(children))
	for at, child := range children {
		if results[at], err = child.Result(ctx); err != nil {
			return "", err
		}
	}
	return strings.Join(results, ","), nil
}

func obey(ctx context.Context, job job, body string) (_ string, err error) {
	verb, rest, _ := strings.Cut(body, " ")
	argument, rest, _ := strings.Cut(rest, " ")
	switch verb {
	case "nap":
		time.Sleep(millis(must(strconv.Atoi(argument))))
	case "gate":
		select {
		case <-gate(argument):
		case <-ctx.Done():
			err = context.Cause(ctx)
		}
	case "stuck":
		<-gate(argument)
	case "crash":
		time.Sleep(millis(100))
		os.Exit(9)
	case "raise":
		err = errPlanned
	case "reject":
		err = quorate.Reject(errPlanned)
	case "retry", "flaky":
		if verb == "retry" || job.Failures == 0 {
			err = quorate.RetryAfter(time.Millisecond, nil)
		}
	case "twice":
		for range 2 {
			_, err = quorate.Step(ctx, job.Delivery, "same", func(context.Context) (int, error) { return 1, nil })
		}
	case "write":
		job.Tx().Increment(argument, 1)
	case "lock":
		_, err = job.Lock(ctx, argument)
	case "hold":
		if _, err = job.Lock(ctx, argument); err == nil {
			_, err = obey(ctx, job, rest)
		}
	case "guarded":
		_, err = quorate.Step(ctx, job.Delivery, "locked", func(ctx context.Context) (int, error) {
			_, err := job.Lock(ctx, argument)
			return 1, err
		})
		if err != nil {
			err = quorate.Reject(errPlanned)
		}
	case "try":
		if _, err = job.TryLock(ctx, argument, nil); errors.Is(err, quorate.ErrLocked) {
			err = quorate.Reject(errPlanned)
		}
	case "within":
		waiting, cancel := context.WithTimeout(ctx, millis(must(strconv.Atoi(rest))))
		defer cancel()
		if _, err = job.Lock(waiting, argument); ctx.Err() == nil {
			err = nil
		}
	case "client":
		_, err = job.Client().Increment(ctx, argument, 1)
	case "large":
		return strings.Repeat("x", must(strconv.Atoi(argument))), nil
	case "spawn":
		child, err := taskOf(argument).On(job.Client()).Spawn(ctx, job.Delivery, "child", rest, nil)
		if err != nil {
			return "", err
		}
		return child.Result(ctx)
	case "follow":
		err = taskOf(argument).On(job.Client()).SubmitTx(ctx, job.Tx(), rest, &quorate.PublishOptions{Unique: rest})
	case "next":
		next, options := named(rest)
		if job.isPlain {
			err = quorate.NewTopic[string](job.Client(), argument).PublishTx(ctx, job.Tx(), next, nil)
		} else {
			err = taskOf(argument).On(job.Client()).SubmitTx(ctx, job.Tx(), next, options)
		}
	case "direct":
		next, options := named(rest)
		_, err = taskOf(argument).On(job.Client()).Submit(ctx, next, options)
	case "send":
		err = taskOf(argument).On(job.Client()).SendTx(job.Tx(), must(strconv.ParseInt(rest, 10, 64)), "hello", nil)
	case "many":
		return spawnMany(ctx, job, argument, strings.Split(rest, ","))
	case "step":
		return quorate.Step(ctx, job.Delivery, argument, func(ctx context.Context) (string, error) { return obey(ctx, job, rest) })
	case "under":
		lock, err := job.Client().Lock(ctx, argument, nil)
		if err != nil {
			return "", err
		}
		defer lock.Unlock(ctx)
		return obey(ctx, job, rest)
	case "add":
		var state quorate.Versioned[[]byte]
		state, err = job.Client().GetVersioned(ctx, argument)
		number, _ := strconv.Atoi(string(state.Value))
		job.Tx().Set(argument, []byte(strconv.Itoa(number+1)), nil)
	case "obey":
		code, err := job.Client().Get(ctx, argument)
		if err != nil {
			return "", err
		}
		return obeyAll(ctx, job, string(code))
	case "postpone":
		err = quorate.Postpone(millis(must(strconv.Atoi(argument))))
	case "exit":
		runtime.Goexit()
	}
	return job.body, err
}

func handleTask(ctx context.Context, j *quorate.Job[string]) (string, error) {
	return handle(ctx, job{Delivery: j.Delivery, body: j.Body}, "")
}

func plainHandler(group string) func(context.Context, *quorate.Job[[]byte]) (any, error) {
	return func(ctx context.Context, j *quorate.Job[[]byte]) (any, error) {
		body := "pass"
		_ = json.Unmarshal(j.Body, &body)
		_, err := handle(ctx, job{Delivery: j.Delivery, body: body, isPlain: true}, group)
		return nil, err
	}
}

func orNull(text string) any {
	if text == "" {
		return nil
	}
	return text
}

func handle(ctx context.Context, job job, group string) (string, error) {
	var scheduledAtMS, key any
	if !job.isPlain {
		key = must(job.IdempotencyKey(""))
	}
	if !job.ScheduledAt.IsZero() {
		scheduledAtMS = job.ScheduledAt.UnixMilli()
	}
	report("began", fields{
		"topic": job.Topic, "body": job.body, "attempt": job.Attempt, "failures": job.Failures,
		"scheduled_at_ms": scheduledAtMS, "at_ms": float64(time.Now().UnixMicro()) / 1000,
		"group": orNull(group), "key": key, "unread": orNull(job.Headers["quorate-unread"]),
	})
	defer report("ended", fields{"topic": job.Topic, "body": job.body})
	return obeyAll(ctx, job, job.body)
}

func readCommands(app *quorate.App) {
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		if name, opens := strings.CutPrefix(lines.Text(), "open "); opens {
			close(gate(name))
		} else {
			health := app.Health(context.Background())
			report("health", fields{"alive": health.Alive, "ready": health.Ready})
		}
	}
}

// setting takes a number, false or nil.
func setting[T int | time.Duration](value any, unit T) T {
	if value == false {
		return -1
	}
	number, _ := value.(float64)
	return T(number) * unit
}

func configure(ctx context.Context, q *quorate.Client, app *quorate.App, p plan) error {
	for _, topic := range app.Topics() {
		err := errors.Join(
			quorate.NewTopic[any](q, topic).Configure(ctx, quorate.TopicSettings{MaxCrashes: setting(p.MaxCrashes, 1)}),
			quorate.NewTopic[any](q, topic+".dlq").Configure(ctx, quorate.TopicSettings{DeadTTL: setting(p.DeadTTLMS, time.Millisecond)}),
		)
		if err != nil {
			return err
		}
	}
	return nil
}

func run(ctx context.Context) error {
	var p plan
	if err := json.Unmarshal([]byte(os.Args[len(os.Args)-1]), &p); err != nil {
		return err
	}
	if !p.WithoutHandler {
		ctx, _ = signal.NotifyContext(ctx, syscall.SIGTERM) // The handler stays until the exit.
	}
	app := quorate.NewAppWith(p.Defaults.options())
	for _, t := range p.Tasks {
		options := t.options()
		options.Group = t.Group
		if t.Plain {
			quorate.AddTopicHandler(app, t.Topic, plainHandler(t.Group), options)
		} else {
			quorate.AddHandler(app, taskOf(t.Topic), handleTask, options)
		}
		if t.EveryMS != 0 {
			quorate.AddSchedule(app, taskOf(t.Topic), quorate.Schedule{Name: "tick", Every: millis(t.EveryMS), Body: "pass"})
		}
	}
	go readCommands(app)
	logger := slog.New(slog.NewTextHandler(logReporter{}, &slog.HandlerOptions{Level: slog.LevelWarn}))
	// The client stays open, because Close would finish what the app has left unanswered.
	q := must(quorate.New("", &quorate.Options{Logger: logger}))
	if err := configure(ctx, q, app, p); err != nil {
		return err
	}
	options := &quorate.RunOptions{Concurrency: p.Concurrency, Only: p.Only, Grace: millis(p.GraceMS), HealthAddress: p.HealthAddress}
	if p.UntilEmpty {
		return app.RunUntilEmpty(ctx, q, options)
	}
	return app.Run(ctx, q, options)
}

func main() {
	var text any
	if err := run(context.Background()); err != nil {
		text = err.Error()
	}
	report("exit", fields{"error": text})
}
