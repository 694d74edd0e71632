package recipes

// These tests use a real node, and wait for no timer.

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"testing"
	"time"

	quorate "github.com/quorate/quorate/client/go"
	"github.com/quorate/quorate/client/go/quoratetest"
)

var ctx = context.Background()

// fake records its calls, and refuses one of them.
type fake struct {
	calls   []string
	byKey   map[string]string
	refuses string
}

func newFake(refuses string) *fake { return &fake{byKey: map[string]string{}, refuses: refuses} }

func (f *fake) note(key, call string) error {
	f.calls, f.byKey[key] = append(f.calls, call), call
	if call == f.refuses {
		return quorate.Reject(errors.New("sold out"))
	}
	return nil
}

func (f *fake) Book(_ context.Context, part string, day time.Time, key string) (string, error) {
	return fmt.Sprint(part, " in ", day.Month()), f.note(key, part)
}

func (f *fake) Cancel(_ context.Context, key string) error {
	return f.note(key, "cancel "+f.byKey[key])
}

func (f *fake) Charge(_ context.Context, _ string, cents int, key string) (string, error) {
	return fmt.Sprint(cents), f.note(key, fmt.Sprint("charge ", cents))
}

func (f *fake) Refund(_ context.Context, payment, key string) error {
	return f.note(key, "refund "+payment)
}

func (f *fake) Write(_ context.Context, subject, feedback string) (string, error) {
	return subject + feedback, nil
}

func (f *fake) AskForReview(_ context.Context, draft string, _ int, key string) error {
	return f.note(key, "ask "+draft)
}

func (f *fake) Publish(_ context.Context, draft, key string) error {
	return f.note(key, "publish "+draft)
}

func (f *fake) Notify(_ context.Context, _ string, cents int, key string) error {
	return f.note(key, fmt.Sprint("balance ", cents))
}

func (f *fake) Load(_ context.Context, _, key string) (int, error) { return 3, f.note(key, "load") }

func (f *fake) SetStatus(_ context.Context, file, status string) error { return f.note(file, status) }

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func equal[T any](t *testing.T, got, want T) {
	t.Helper()
	if !reflect.DeepEqual(got, want) {
		t.Fatalf("got %v, want %v", got, want)
	}
}

func TestATripIsBookedOrCompensatedInReverseOrder(t *testing.T) {
	q := quoratetest.Client(t)
	trips := Trips.On(q)
	book := func(services *fake) []string {
		trip := must(trips.Submit(ctx, Trip{time.Date(2027, 5, 1, 0, 0, 0, 0, time.UTC)}, nil))
		equal(t, NewApp(services).RunUntilEmpty(ctx, q, nil), nil)
		return must(trip.Result(ctx))
	}
	equal(t, book(newFake("")), []string{"car in May", "hotel in May", "flight in May"})
	services := newFake("hotel")
	equal(t, book(services), nil)
	equal(t, services.calls, []string{"car", "hotel", "cancel hotel", "cancel car"})
}

func TestANewPriceCountsFromTheNextMonthAndACancellationRefunds(t *testing.T) {
	q := quoratetest.Client(t)
	subscriptions, services := Subscriptions.On(q), newFake("")
	handle := must(subscriptions.Submit(ctx, Subscription{"ada", 990, 12}, nil))
	must(handle.Send(ctx, Change{Cents: 1250}, nil))
	equal(t, handle.TimeOutReceive(ctx), nil)
	equal(t, NewApp(services).RunUntilEmpty(ctx, q, nil), nil)
	must(handle.Send(ctx, Change{Cancel: true}, nil))
	equal(t, NewApp(services).RunUntilEmpty(ctx, q, nil), nil)
	equal(t, services.calls, []string{"charge 990", "charge 1250", "refund 1250"})
	equal(t, must(handle.Result(ctx)), "cancelled")

	handle = must(subscriptions.Submit(ctx, Subscription{"bob", 500, 1}, nil))
	equal(t, handle.TimeOutReceive(ctx), nil)
	equal(t, NewApp(services).RunUntilEmpty(ctx, q, nil), nil)
	equal(t, must(handle.Result(ctx)), "ended")
}

func TestOnlyAnApprovedDraftIsPublished(t *testing.T) {
	q, services := quoratetest.Client(t), newFake("")
	articles := Articles.On(q)
	ignored := must(articles.Submit(ctx, "milk", nil))
	equal(t, ignored.TimeOutReceive(ctx), nil)
	article := must(articles.Submit(ctx, "tea", &quorate.PublishOptions{Name: "article:7"}))
	equal(t, must(SendReview(ctx, q, "article:7", 1, Review{Feedback: ", green"})), true)
	equal(t, must(SendReview(ctx, q, "article:7", 1, Review{Approved: true})), false)
	equal(t, NewApp(services).RunUntilEmpty(ctx, q, nil), nil)
	must(SendReview(ctx, q, "article:7", 2, Review{Approved: true}))
	equal(t, NewApp(services).RunUntilEmpty(ctx, q, nil), nil)
	equal(t, services.calls, []string{"ask milk", "ask tea", "ask tea, green", "publish tea, green"})
	equal(t, []string{must(ignored.Result(ctx)), must(article.Result(ctx))}, []string{"", "tea, green"})
}

func TestAnAccountCountsEachDepositOnceWhileItsJobsFollowEachOther(t *testing.T) {
	q, services := quoratetest.Client(t), newFake("")
	app := NewApp(services)
	working, stop := context.WithCancel(ctx)
	defer stop()
	ended := make(chan error)
	go func() { ended <- app.Run(working, q, nil) }()
	for n := range 440 {
		equal(t, Send(ctx, q, Deposit{"savings", fmt.Sprint(n / 2), 1}), nil)
	}
	var tx quorate.Tx
	for _, id := range []string{"0", "last"} {
		equal(t, Deposits.On(q).SubmitTx(ctx, &tx, Deposit{"savings", id, 1}, nil), nil)
	}
	forwards := must(q.Commit(ctx, &tx))
	for _, id := range forwards {
		must(Deposits.On(q).Handle(id.(int64)).Result(ctx))
	}
	stop()
	equal(t, <-ended, nil)
	equal(t, app.RunUntilEmpty(ctx, q, nil), nil)
	equal(t, []any{len(services.byKey), services.calls[len(services.calls)-1]}, []any{221, "balance 221"})
}

func TestAnImportIsMarkedAsFailedWhenItsJobHasDiedAndAsDoneAfterARetry(t *testing.T) {
	q, services := quoratetest.Client(t), newFake("load")
	handle := must(Imports.On(q).Submit(ctx, "rows.csv", nil))
	equal(t, NewApp(services).RunUntilEmpty(ctx, q, &quorate.RunOptions{IgnoreJobErrors: true}), nil)
	equal(t, must(handle.State(ctx)), quorate.JobDead)
	services.refuses = ""
	must(handle.Retry(ctx))
	equal(t, NewApp(services).RunUntilEmpty(ctx, q, nil), nil)
	equal(t, must(handle.Result(ctx)), 3)
	equal(t, services.calls, []string{"load", "failed", "load", "done"})
}
