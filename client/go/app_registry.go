package quorate

import (
	"fmt"
	"slices"
)

// A registry has the handlers and schedules of an app. They need no connection until they become workers.
type registry struct {
	defaults  HandlerOptions
	handlers  []taskHandler
	schedules map[string][]Schedule // By topic.
}

// A taskHandler is a handler and its task without their type parameters.
type taskHandler struct {
	topic     string
	newWorker func(client *Client, concurrency int, schedules []Schedule) (*workerContext, error)
}

func (r *registry) addSchedule(topic string, schedule Schedule) {
	if r.schedules == nil {
		r.schedules = map[string][]Schedule{}
	}
	r.schedules[topic] = append(r.schedules[topic], schedule)
}

// workers checks all tasks, also those that Only leaves out.
func (r *registry) workers(client *Client, o RunOptions) (selected []*workerContext, _ error) {
	if r.defaults.Concurrency != 0 {
		return nil, invalid("the defaults of handlers cannot have a Concurrency; use that of RunOptions")
	}
	hasHandler := map[string]bool{}
	for _, h := range r.handlers {
		if hasHandler[h.topic] {
			return nil, invalid("the task %q has two handlers; remove one", h.topic)
		}
		hasHandler[h.topic] = true
		w, err := h.newWorker(client, o.Concurrency, r.schedules[h.topic])
		if err != nil {
			return nil, inTask(h.topic, err)
		}
		if o.Only == nil || slices.Contains(o.Only, h.topic) {
			selected = append(selected, w)
		}
	}
	for topic := range r.schedules {
		if !hasHandler[topic] {
			return nil, invalid("the task %q has a schedule but no handler; call AddHandler for it", topic)
		}
	}
	for _, topic := range o.Only {
		if !hasHandler[topic] {
			return nil, invalid("the Only option lists the task %q, but the app has no handler for it", topic)
		}
	}
	if len(r.handlers) == 0 {
		return nil, invalid("the app has no handler; call AddHandler before it runs")
	}
	if len(selected) == 0 {
		return nil, invalid("the Only option is empty; pass nil to run all")
	}
	return selected, nil
}

// inTask names the task of an error. The name comes first, because some texts end with a command to copy.
func inTask(topic string, err error) error {
	if err == nil || err == ErrClosed {
		return err
	}
	return fmt.Errorf("the task %q: %w", topic, err)
}
