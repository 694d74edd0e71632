package recipes

import (
	"context"
	"errors"
	"slices"
	"time"

	quorate "github.com/quorate/quorate/client/go"
)

type Trip struct {
	Day time.Time `json:"day"`
}

var Trips = quorate.DefineTask[Trip, []string]("trips", quorate.TaskOptions{Keep: 7 * day})

// BookTrip is a saga with compensation: it books all parts of a trip, or none.
func (h Handlers) BookTrip(ctx context.Context, job *quorate.Job[Trip]) (bookings []string, err error) {
	parts := []string{"car", "hotel", "flight"}
	for at, part := range parts {
		booking, err := once(ctx, job.Delivery, "book "+part, func(key string) (string, error) {
			return h.Book(ctx, part, job.Body.Day, key)
		})
		if errors.Is(err, quorate.ErrStepFailed) {
			// A step that fails may still have booked, so it is compensated too.
			return nil, h.compensate(ctx, job.Delivery, parts[:at+1])
		} else if err != nil {
			return nil, err
		}
		bookings = append(bookings, booking)
	}
	return bookings, nil
}

func (h Handlers) compensate(ctx context.Context, job *quorate.Delivery, parts []string) error {
	for _, part := range slices.Backward(parts) {
		key, err := job.IdempotencyKey("book " + part)
		if err != nil {
			return err
		}
		cancel := func(ctx context.Context) (any, error) { return nil, h.Cancel(ctx, key) }
		if _, err := quorate.Step(ctx, job, "cancel "+part, cancel); err != nil {
			return err
		}
	}
	return nil
}
