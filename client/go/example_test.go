package quorate_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"strings"
	"time"

	quorate "github.com/quorate/quorate/client/go"
)

func ExampleConnect() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	q, err := quorate.Connect(ctx, "", nil) // Uses QUORATE_URL.
	if err != nil {
		log.Fatal(err)
	}
	defer q.Close()

	_, err = q.Get(ctx, "missing")
	fmt.Println(errors.Is(err, quorate.ErrNotFound))
	// Output: true
}

func ExampleClient_Lock() {
	lock, err := q.Lock(ctx, "invoices", nil) // Renews itself.
	if err != nil {
		log.Fatal(err)
	}
	defer lock.Unlock(ctx)
	// The context ends, and the write is refused, if the lock is lost.
	err = q.Set(lock.Context(), "invoice:7", []byte("paid"), &quorate.SetOptions{Fence: lock})
	fmt.Println(err)
	// Output: <nil>
}

func ExampleClient_Lock_nested() {
	from, err := q.Lock(ctx, "{bank}account:1", nil)
	if err != nil {
		log.Fatal(err)
	}
	defer from.Unlock(ctx)
	to, err := q.Lock(from.Context(), "{bank}account:2", nil) // ErrDeadlock if its holder waits for account 1.
	if err != nil {
		log.Fatal(err)
	}
	defer to.Unlock(ctx)
	fmt.Println("both are locked")
	// Output: both are locked
}

func ExampleClient_FollowPrefix() {
	if err := q.Set(ctx, "config/colour", []byte("green"), nil); err != nil {
		log.Fatal(err)
	}
	for view, err := range q.FollowPrefix(ctx, "config/") { // Now, and after each change.
		if err != nil {
			log.Fatal(err)
		}
		fmt.Printf("changed %s, deleted %s\n", view.Changed, view.Deleted)
		if len(view.Values) == 0 {
			break
		}
		q.Delete(ctx, "config/colour")
	}
	// Output:
	// changed map[config/colour:green], deleted []
	// changed map[], deleted [config/colour]
}

func ExampleClient_RateLimit() {
	for range 3 {
		turn, err := q.RateLimit(ctx, "logins:alice", 2, time.Hour, nil)
		if err != nil {
			log.Fatal(err)
		}
		fmt.Println(turn.Allowed, turn.Remaining, turn.RetryAfter.Round(time.Minute))
	}
	// Output:
	// true 1 0s
	// true 0 0s
	// false 0 30m0s
}

func ExampleClient_Campaign() {
	lead := func(context.Context) { fmt.Println("leading") }

	lock, err := q.Campaign(ctx, "scheduler", "10.0.0.7:8080", nil) // Waits until this process leads.
	if err != nil {
		log.Fatal(err)
	}
	defer lock.Unlock(ctx)
	leading, resign := context.WithCancel(lock.Context()) // Ends before another process leads.
	defer context.AfterFunc(ctx, resign)()                // And at Ctrl-C, so that the next one takes over.
	lead(leading)
	// Output: leading
}

func ExampleClient_FollowMembers() {
	membership, err := q.Join(ctx, "api", "10.0.0.7:8080", nil)
	if err != nil {
		log.Fatal(err)
	}
	defer membership.Leave(ctx)
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	routeTo := func(members []quorate.Member) {
		fmt.Println(members[0].Address)
		cancel()
	}

	for members, err := range q.FollowMembers(ctx, "api") { // Now, and after each change.
		if err != nil {
			break // The context has ended, the client is closed, or access is refused.
		}
		routeTo(members)
	}
	// Output: 10.0.0.7:8080
}

func ExampleClient_Commit() {
	cart, err := q.GetVersioned(ctx, "cart")
	if err != nil {
		log.Fatal(err)
	}
	var tx quorate.Tx
	tx.Watch("cart", cart.Version) // ErrConflict if another client has written it since.
	tx.Set("cart", append(cart.Value, "tea "...), nil)
	tx.Increment("items", 1)
	fmt.Println(q.Commit(ctx, &tx))
	// Output: [OK 1] <nil>
}

func ExampleApp() {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	words := quorate.DefineTask[string, int]("words", quorate.TaskOptions{Keep: time.Hour})
	app := quorate.NewApp() // Needs no connection, so any package can add to it.
	quorate.AddHandler(app, words, func(ctx context.Context, job *quorate.Job[string]) (int, error) {
		return len(strings.Fields(job.Body)), nil
	}, &quorate.HandlerOptions{TimeLimit: time.Minute})
	go func() {
		if err := app.Run(ctx, q, nil); err != nil {
			log.Fatal(err)
		}
	}()

	handle, err := words.On(q).Submit(ctx, "one two", nil) // In any process.
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(handle.Result(ctx))
	// Output: 2 <nil>
}

func ExampleTopic_RemoveWith() {
	reminders := quorate.NewTopic[string](q, "reminders")
	// A name prevents a second job while the first one exists, and for this time after its end.
	if err := reminders.Configure(ctx, quorate.TopicSettings{Dedup: 24 * time.Hour}); err != nil {
		log.Fatal(err)
	}
	options := &quorate.PublishOptions{Name: "order:7", Delay: time.Hour}
	id, err := reminders.Publish(ctx, "pay", options)
	if err != nil {
		log.Fatal(err)
	}
	// Without ForgetID, the next job with this name would be a duplicate, and not be stored.
	if _, err := reminders.RemoveWith(ctx, &quorate.RemoveOptions{ForgetID: true}, id); err != nil {
		log.Fatal(err)
	}
	again, err := reminders.PublishFull(ctx, "pay today", options)
	fmt.Println(again.Duplicate, err)
	// Output: false <nil>
}

func ExampleTopic_History() {
	const week = 7 * 24 * time.Hour // The sender of the webhook retries for a week.
	orders := quorate.DefineTask[string, any]("orders", quorate.TaskOptions{Keep: week})
	for range 2 { // The repetition stores nothing.
		if _, err := orders.On(q).Submit(ctx, "tea", &quorate.PublishOptions{Name: "order:17", Tenant: "acme"}); err != nil {
			log.Fatal(err)
		}
	}
	app := quorate.NewApp()
	quorate.AddHandler(app, orders, charge, nil)
	if err := app.RunUntilEmpty(ctx, q, nil); err != nil {
		log.Fatal(err)
	}

	handle, err := orders.On(q).Find(ctx, "order:17") // Or ErrNotFound.
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(handle.State(ctx))
	for event, err := range orders.On(q).History(ctx, quorate.HistoryFilter{Tenant: "acme"}) { // The newest first.
		if err != nil {
			log.Fatal(err)
		}
		fmt.Println(event.Name, event.Outcome, event.Attempt)
	}
	// Output:
	// done <nil>
	// order:17 done 1
}

func charge(ctx context.Context, job *quorate.Job[string]) (any, error) {
	key, err := job.IdempotencyKey("charge") // The same in each attempt, so the bank charges once.
	if err != nil {
		return nil, err
	}
	return nil, callBank(ctx, job.Body, key)
}

func callBank(context.Context, string, string) error { return nil }

func ExampleDelivery_Lock() {
	lines := quorate.NewTopic[string](q, "{journal}lines")
	if _, err := lines.Publish(ctx, "paid", nil); err != nil {
		log.Fatal(err)
	}
	err := lines.Work(ctx, func(ctx context.Context, job *quorate.Job[string]) error {
		if _, err := job.Lock(ctx, "journal"); err != nil { // Lasts until the commit.
			return err
		}
		journal, err := q.GetVersioned(ctx, "journal")
		job.Tx().Set("journal", append(journal.Value, job.Body...), nil)
		return err
	}, &quorate.WorkOptions{Concurrency: 8, UntilEmpty: true})
	journal, _ := q.Get(ctx, "journal")
	fmt.Println(string(journal), err)
	// Output: paid <nil>
}

func ExampleSchedule() {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	handler := func(context.Context, *quorate.Job[string]) (any, error) {
		cancel()
		return nil, nil
	}

	chores := quorate.DefineTask[string, any]("chores", quorate.TaskOptions{Keep: time.Hour})
	app := quorate.NewApp()
	quorate.AddHandler(app, chores, handler, nil)
	quorate.AddSchedule(app, chores, quorate.Schedule{Name: "poll", Every: time.Second, Body: "poll", NoOverlap: true})
	quorate.AddSchedule(app, chores, quorate.Schedule{Name: "report", Cron: "0 3 * * *", TimeZone: "Europe/Berlin", Body: "report"})
	err := app.Run(ctx, q, nil)
	fmt.Println(err)
	// Output: <nil>
}
