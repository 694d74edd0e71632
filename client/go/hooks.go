package quorate

import "context"

// Hook surrounds the publishing and the handling of jobs, for example for traces. Each function may
// be nil. It calls next once and returns that error, or returns an error of its own.
type Hook struct {
	// Publish may change the headers before it calls next. For a job in a transaction, next only
	// adds it. Schedules publish without hooks.
	Publish func(ctx context.Context, topic string, headers map[string]string, next func(context.Context) error) error
	// Handle surrounds the handler. The commit comes later, and can still fail; [Delivery.OnOutcome]
	// tells how the job has ended.
	Handle func(ctx context.Context, job *Delivery, next func(context.Context) error) error
	// Step surrounds the function of a [Step] and its commit. A step that is stored does not run.
	Step func(ctx context.Context, job *Delivery, name string, next func(context.Context) error) error
}

type hookStage = func(context.Context) error

func aroundPublish(ctx context.Context, hooks []Hook, topic string, headers map[string]string, last hookStage) error {
	for i, hook := range hooks {
		if hook.Publish != nil {
			return hook.Publish(ctx, topic, headers, func(ctx context.Context) error {
				return aroundPublish(ctx, hooks[i+1:], topic, headers, last)
			})
		}
	}
	return last(ctx)
}

func aroundHandle(ctx context.Context, hooks []Hook, job *Delivery, last hookStage) error {
	for i, hook := range hooks {
		if hook.Handle != nil {
			return hook.Handle(ctx, job, func(ctx context.Context) error {
				return aroundHandle(ctx, hooks[i+1:], job, last)
			})
		}
	}
	return last(ctx)
}

func aroundStep(ctx context.Context, hooks []Hook, job *Delivery, name string, last hookStage) error {
	for i, hook := range hooks {
		if hook.Step != nil {
			return hook.Step(ctx, job, name, func(ctx context.Context) error {
				return aroundStep(ctx, hooks[i+1:], job, name, last)
			})
		}
	}
	return last(ctx)
}
