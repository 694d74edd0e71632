package main

// Runs the scripts of step_outcomes.py.

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"time"

	quorate "github.com/quorate/quorate/client/go"
)

type flowRun struct {
	*job
	children map[string]*quorate.Child[any]
}

func flow(stop context.Context, name string, _ []string) error {
	return task(name).Work(stop, func(ctx context.Context, j *job) (any, error) {
		var script []any
		if err := json.Unmarshal(j.Body, &script); err != nil {
			return nil, err
		}
		return flowRun{j, map[string]*quorate.Child[any]{}}.play(ctx, script)
	}, nil)
}

func (f flowRun) play(ctx context.Context, script []any) (any, error) {
	values := []any{}
	for _, item := range script {
		words := item.([]any)
		verb, catches := strings.CutSuffix(words[0].(string), "?")
		switch value, err := f.call(ctx, verb, words[1].(string), words[2]); {
		case err != nil && !catches:
			return nil, err
		case errors.Is(err, quorate.ErrWaitTimeout):
			values = append(values, "timeout")
		case err != nil:
			values = append(values, "failed")
		case value != nil:
			values = append(values, value)
		}
	}
	return values, nil
}

func (f flowRun) call(ctx context.Context, verb, name string, argument any) (value any, err error) {
	ms, _ := argument.(float64)
	switch duration := time.Duration(ms) * time.Millisecond; verb {
	case "step":
		return quorate.Step(ctx, f.Delivery, name, func(ctx context.Context) (any, error) {
			fmt.Println("ran", f.Topic, name)
			if result, err := f.act(ctx, argument); result != nil || err != nil {
				return result, err
			}
			return name, nil
		})
	case "wait":
		return quorate.WaitFor[any](ctx, f.Delivery, name, duration)
	case "result":
		return f.children[name].Result(ctx)
	case "key":
		return f.IdempotencyKey(name)
	case "sleep":
		return nil, f.Sleep(ctx, name, duration)
	case "spawn":
		f.children[name], err = quorate.NewTask[any, any](q, f.Topic+":child").Spawn(ctx, f.Delivery, name, argument, nil)
		return nil, err
	case "join":
		var all []quorate.Spawned
		for _, child := range f.children {
			all = append(all, child)
		}
		return nil, f.Join(ctx, all...)
	}
	return f.act(ctx, argument)
}

func (f flowRun) act(ctx context.Context, argument any) (result any, err error) {
	if script, isNested := argument.([]any); isNested {
		return f.play(ctx, script)
	}
	for _, action := range strings.Split(argument.(string), "+") {
		if result, err = takeStep(ctx, f.job, action); err != nil {
			break
		}
	}
	return result, err
}
