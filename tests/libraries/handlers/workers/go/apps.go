package main

import (
	"context"
	"time"

	quorate "github.com/quorate/quorate/client/go"
)

func runApp(ctx context.Context, plans []plan) error {
	app := quorate.NewApp()
	slots := 0
	for _, p := range plans {
		limit := time.Duration(p.TimeLimitMS) * time.Millisecond
		quorate.AddHandler(app, definitionOf(p.Topic), p.handleTask, &quorate.HandlerOptions{Concurrency: p.Concurrency, TimeLimit: limit})
		slots += p.Concurrency
	}
	return app.Run(ctx, client, &quorate.RunOptions{Concurrency: slots, Grace: grace})
}
