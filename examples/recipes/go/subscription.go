package recipes

import (
	"cmp"
	"context"
	"fmt"
	"time"

	quorate "github.com/quorate/quorate/client/go"
)

type Subscription struct {
	Customer string `json:"customer"`
	Cents    int    `json:"cents"`
	Months   int    `json:"months"`
}

// Change is a cancellation, or else a new price.
type Change struct {
	Cancel bool `json:"cancel"`
	Cents  int  `json:"cents"`
}

var Subscriptions = quorate.DefineTask[Subscription, string]("subscriptions",
	quorate.TaskOptions{Keep: 30 * day, Message: Change{}})

// Bill charges each month, takes changes of price, and refunds a cancelled month.
func (h Handlers) Bill(ctx context.Context, job *quorate.Job[Subscription]) (string, error) {
	cents := job.Body.Cents
	due, err := quorate.Step(ctx, job.Delivery, "start", func(context.Context) (time.Time, error) { return time.Now(), nil })
	if err != nil {
		return "", err
	}
	for month := 1; month <= job.Body.Months; month++ {
		payment, err := once(ctx, job.Delivery, fmt.Sprint("charge ", month), func(key string) (string, error) {
			return h.Charge(ctx, job.Body.Customer, cents, key)
		})
		if err != nil {
			return "", err
		}
		due = due.Add(30 * day) // The month ends at a fixed time, so a change of price does not make it longer.
		for n := 0; ; n++ {
			timeout := cmp.Or(time.Until(due), -1) // 0 would mean no timeout.
			change, ok, err := quorate.Receive[Change](ctx, job.Delivery, fmt.Sprintf("change %d.%d", month, n), timeout)
			if err != nil {
				return "", err
			}
			if !ok {
				break
			}
			if change.Cancel {
				return once(ctx, job.Delivery, "refund", func(key string) (string, error) {
					return "cancelled", h.Refund(ctx, payment, key)
				})
			}
			cents = change.Cents
		}
	}
	return "ended", nil
}
