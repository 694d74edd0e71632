// Package recipes has five durable workflows. A program runs them like this:
//
//	err := recipes.NewApp(services).Run(ctx, q, &quorate.RunOptions{Concurrency: 8})
package recipes

import (
	"context"
	"time"

	quorate "github.com/quorate/quorate/client/go"
)

const day = 24 * time.Hour

// Services stands for other systems. A call does nothing if its idempotency key was seen before.
type Services interface {
	Book(ctx context.Context, part string, day time.Time, key string) (booking string, err error)
	// Cancel cancels the booking with this key, and refuses it if it arrives later.
	Cancel(ctx context.Context, key string) error
	Charge(ctx context.Context, customer string, cents int, key string) (payment string, err error)
	Refund(ctx context.Context, payment, key string) error
	Write(ctx context.Context, subject, feedback string) (draft string, err error)
	AskForReview(ctx context.Context, draft string, round int, key string) error
	Publish(ctx context.Context, draft, key string) error
	Notify(ctx context.Context, account string, cents int, key string) error
	Load(ctx context.Context, file, key string) (rows int, err error)
	// SetStatus needs no key, because a repetition changes nothing.
	SetStatus(ctx context.Context, file, status string) error
}

// Handlers gives the handlers their services.
type Handlers struct{ Services }

// NewApp returns an app with all workflows.
func NewApp(services Services) *quorate.App {
	h := Handlers{services}
	app := quorate.NewApp()
	quorate.AddHandler(app, Trips, h.BookTrip, nil)
	quorate.AddHandler(app, Subscriptions, h.Bill, nil)
	quorate.AddHandler(app, Articles, h.WriteArticle, nil)
	quorate.AddHandler(app, Accounts, h.KeepAccount, nil)
	quorate.AddHandler(app, Deposits, Forward, nil)
	quorate.AddHandler(app, Imports, h.RunImport, nil)
	quorate.AddHandler(app, Loads, h.LoadFile, nil)
	return app
}

// once runs a call to another system as a step, with the idempotency key for the step's name.
func once[R any](ctx context.Context, job *quorate.Delivery, name string, call func(key string) (R, error)) (R, error) {
	return quorate.Step(ctx, job, name, func(context.Context) (value R, err error) {
		key, err := job.IdempotencyKey(name)
		if err != nil {
			return value, err
		}
		return call(key)
	})
}
