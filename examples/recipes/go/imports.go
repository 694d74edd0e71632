package recipes

import (
	"context"
	"errors"

	quorate "github.com/quorate/quorate/client/go"
)

var Imports = quorate.DefineTask[string, int]("{imports}jobs", quorate.TaskOptions{Keep: 7 * day})
var Loads = quorate.DefineTask[string, int]("{imports}loads", quorate.TaskOptions{Keep: 7 * day})

// RunImport marks an import as failed when its job has died, whatever the cause.
func (h Handlers) RunImport(ctx context.Context, job *quorate.Job[string]) (rows int, err error) {
	child, err := Loads.On(job.Client()).Spawn(ctx, job.Delivery, "load", job.Body, nil)
	if err != nil {
		return 0, err
	}
	rows, err = child.Result(ctx)
	if errors.Is(err, quorate.ErrStepFailed) {
		// This is no step: a step would store the failure, and a retry would skip the child.
		if err := h.SetStatus(ctx, job.Body, "failed"); err != nil {
			return 0, err
		}
	}
	if err != nil {
		return 0, err
	}
	return rows, h.SetStatus(ctx, job.Body, "done")
}

// LoadFile does the work of an import.
func (h Handlers) LoadFile(ctx context.Context, job *quorate.Job[string]) (rows int, err error) {
	key, err := job.IdempotencyKey("load")
	if err != nil {
		return 0, err
	}
	return h.Load(ctx, job.Body, key)
}
