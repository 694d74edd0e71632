package quorate

import (
	"cmp"
	"fmt"
	"slices"
)

// A registry has the handlers and schedules of an app. They need no connection until they become workers.
type registry struct {
	defaults  HandlerOptions
	handlers  []appHandler
	tasks     []string              // The topics of the handlers of tasks.
	schedules map[string][]Schedule // By topic.
}

func (r *registry) addSchedule(topic string, schedule Schedule) {
	if r.schedules == nil {
		r.schedules = map[string][]Schedule{}
	}
	r.schedules[topic] = append(r.schedules[topic], schedule)
}

// workers checks all handlers, also those that Only leaves out.
func (r *registry) workers(client *Client, o RunOptions) (selected []*workerContext, _ error) {
	if r.defaults.Concurrency != 0 || r.defaults.Group != "" {
		return nil, invalid("the defaults of handlers cannot have a Concurrency or Group; use RunOptions, or the options of a handler")
	}
	hasHandler, isServed := map[string]bool{}, map[source]bool{}
	for _, h := range r.handlers {
		from := source{h.topic, cmp.Or(h.options.Group, "default")}
		if isServed[from] {
			return nil, invalid("the topic %q has two handlers for the group %q; remove one", h.topic, from.group)
		}
		var schedules []Schedule
		if !hasHandler[h.topic] {
			schedules = r.schedules[h.topic]
		}
		hasHandler[h.topic], isServed[from] = true, true
		w, err := h.newWorker(client, h.options.withDefaults(r.defaults, o.Concurrency), schedules)
		if err != nil {
			return nil, inTopic(h.topic, err)
		}
		if o.Only == nil || slices.Contains(o.Only, h.topic) {
			selected = append(selected, w)
		}
	}
	for topic := range r.schedules {
		if !hasHandler[topic] {
			return nil, invalid("the topic %q has a schedule but no handler; add one", topic)
		}
	}
	for _, topic := range o.Only {
		if !hasHandler[topic] {
			return nil, invalid("the Only option lists the topic %q, but the app has no handler for it", topic)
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

// inTopic names the topic of an error. The name comes first, because some texts end with a command to copy.
func inTopic(topic string, err error) error {
	if err == nil || err == ErrClosed {
		return err
	}
	return fmt.Errorf("the topic %q: %w", topic, err)
}
