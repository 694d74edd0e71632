package quorate

import (
	"cmp"
	"context"
	"reflect"
	"time"

	"github.com/quorate/quorate/client/go/internal/wire"
)

// TaskOptions are the options of [DefineTask].
type TaskOptions struct {
	// Keep is required, and at most 400 days. For this long after the end of a job, its Name refuses
	// duplicates. Its history and its result stay as long.
	Keep time.Duration
	// NoHistory keeps no bodies and steps of finished jobs. Results then stay in memory for Keep.
	NoHistory bool
	// Message is any value of the type that the task's jobs [Receive], such as Approval{}. If it is set,
	// [Handle.Send] and [Task.SendTx] refuse other types.
	Message any
}

// TaskDefinition is what the senders and the workers of a task share. It needs no connection.
type TaskDefinition[T, R any] struct {
	topic   string
	options TaskOptions
}

// DefineTask declares a task with bodies of the type T, and results of the type R.
// Unlike one from [NewTask], it sets its topic up for [TaskOptions.Keep], and a job that expires becomes a
// dead letter. All its values are JSON, also a []byte, and each job has a result.
//
// Its jobs have no ID or ResultTTL, and its workers no Group. With wrong options, each call that
// publishes or works returns [ErrInvalid].
func DefineTask[T, R any](topic string, options TaskOptions) TaskDefinition[T, R] {
	return TaskDefinition[T, R]{topic, options}
}

// Topic returns the name of the task's topic.
func (d TaskDefinition[T, R]) Topic() string { return d.topic }

// On returns the task for a client. It sends nothing, and is cheap enough for each call.
func (d TaskDefinition[T, R]) On(client *Client) *Task[T, R] {
	key := declaration{d.topic, d.options.Keep, !d.options.NoHistory, reflect.TypeOf(d.options.Message)}
	setup, isKnown := client.setups.Load(key)
	if !isKnown {
		setup, _ = client.setups.LoadOrStore(key, &topicSetup{client: client, declaration: key})
	}
	return &Task[T, R]{Topic[T]{client: client, name: d.topic, task: setup.(*topicSetup)}}
}

// A declaration is a TaskDefinition without its type parameters.
type declaration struct {
	topic      string
	keep       time.Duration
	hasHistory bool
	message    reflect.Type
}

func (d declaration) check() error {
	if wire.TopicName(d.topic) != d.topic {
		return invalid("the topic of a task must not end with .dlq; use NewTopic for dead letters")
	}
	if d.keep <= 0 || d.keep > delayMax {
		return invalid("the task %q has a Keep of %v; use 1 ms to 400 days, at least as long as its senders retry", d.topic, d.keep)
	}
	return checkSetting("Keep", d.keep)
}

func (d declaration) publishOptions(o PublishOptions) (PublishOptions, error) {
	if o.ID != "" || o.ResultTTL != 0 {
		return o, invalid("a job of the task %q cannot have an ID or ResultTTL; use Name and TaskOptions.Keep", d.topic)
	}
	o.ResultTTL = d.keep // For workers that do not know the task.
	return o, d.check()
}

func (d declaration) checkHandler(o HandlerOptions) error {
	if o.Group != "" {
		return invalid("a worker of the task %q cannot have a Group; use a plain topic for additional groups", d.topic)
	}
	return cmp.Or(d.check(), checkResults(d.topic))
}

// SubmitTx is like [Topic.PublishTx], for a job whose result is stored. A task of [DefineTask] sets its
// topic up now if this is its first use or the job has a TTL, and otherwise during the commit.
func (t *Task[T, R]) SubmitTx(ctx context.Context, tx *Tx, body T, options *PublishOptions) error {
	o := t.withResult(orZero(options))
	return t.PublishTx(ctx, tx, body, &o)
}

func (t *Task[T, R]) withResult(o PublishOptions) PublishOptions {
	if t.task == nil {
		o.ResultTTL = cmp.Or(o.ResultTTL, resultTTL)
	}
	return o
}
