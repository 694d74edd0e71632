// The shop of ../README.md.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"time"

	quorate "github.com/quorate/quorate/client/go"
)

type Order struct {
	Number int64     `json:"number"`
	Note   string    `json:"note"`
	Due    time.Time `json:"due"`
}

type Approval struct {
	By string `json:"by"`
}

type Receipt struct {
	Order Order  `json:"order"`
	By    string `json:"by"`
}

var (
	keep     = quorate.TaskOptions{Keep: 24 * time.Hour}
	q        = must(quorate.New("", nil))
	orders   = quorate.DefineTask[Order, Receipt]("{shop}orders", keep).On(q)
	payments = quorate.DefineTask[Order, Order]("{shop}payments", keep).On(q)
	fees     = quorate.DefineTask[int, any]("{shop}fees", keep).On(q)
	reports  = quorate.DefineTask[string, any]("{shop}reports", keep).On(q)
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func pay(ctx context.Context, job *quorate.Delivery, what string) error {
	_, err := quorate.Step(ctx, job, what, func(context.Context) (any, error) {
		reply := must(http.Post(os.Getenv("BANK_URL")+"/"+what+"/"+must(job.IdempotencyKey(what)), "", nil))
		if reply.Body.Close(); reply.StatusCode != http.StatusOK {
			return nil, quorate.Reject(errors.New("the bank has failed"))
		}
		return nil, nil
	})
	return err
}

func fulfil(ctx context.Context, job *quorate.Job[Order]) (Receipt, error) {
	if err := pay(ctx, job.Delivery, "deposit"); err != nil {
		return Receipt{}, err
	}
	approval, _, err := quorate.Receive[Approval](ctx, job.Delivery, "approval", 0)
	if err != nil {
		return Receipt{}, err
	}
	payment, err := payments.Spawn(ctx, job.Delivery, "payment", job.Body, nil)
	if err != nil {
		return Receipt{}, err
	}
	order, err := payment.Result(ctx)
	return Receipt{order, approval.By}, err
}

func charge(ctx context.Context, job *quorate.Job[Order]) (Order, error) {
	if _, err := fees.Spawn(ctx, job.Delivery, "fee", 1, nil); err != nil {
		return Order{}, err
	}
	return job.Body, pay(ctx, job.Delivery, "charge")
}

func payFee(ctx context.Context, job *quorate.Job[int]) (any, error) {
	return nil, pay(ctx, job.Delivery, "fee")
}

func report(_ context.Context, job *quorate.Job[string]) (any, error) {
	job.Tx().Increment("{shop}reported:"+job.Body, 1)
	return nil, nil
}

func main() {
	ctx := context.Background()
	order := Order{1<<62 + 1, "<grüß 😀>", time.Date(2027, 5, 1, 8, 30, 0, 0, time.UTC)}
	var answer any
	switch command, name := os.Args[1], os.Args[len(os.Args)-1]; command {
	case "orders":
		panic(orders.Work(ctx, fulfil, nil))
	case "payments":
		panic(payments.Work(ctx, charge, nil))
	case "fees":
		panic(fees.Work(ctx, payFee, nil))
	case "reports":
		panic(reports.Work(ctx, report, &quorate.WorkOptions{Schedules: []quorate.Schedule{
			{Name: "often", Every: 200 * time.Millisecond, Body: "often"},
			{Name: "rare", Cron: "30 3 29 FEB *", TimeZone: "Asia/Kathmandu", Body: "rare"},
		}}))
	case "submit":
		answer, _ = must(orders.Submit(ctx, order, &quorate.PublishOptions{Name: name})).Duplicate()
	case "approve":
		answer = must(must(orders.Find(ctx, name)).Send(ctx, Approval{"Zoë"}, &quorate.SendOptions{ID: "request"}))
	case "retry":
		answer = must(must(orders.Find(ctx, name)).Retry(ctx))
	case "check":
		if answer = must(must(orders.Find(ctx, name)).Result(ctx)); answer == (Receipt{order, "Zoë"}) {
			answer = true
		}
	}
	fmt.Println(string(must(json.Marshal(answer))))
}
