package recipes

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	quorate "github.com/quorate/quorate/client/go"
)

const (
	depositsPerJob = 100
	recentIDs      = 1000
)

type Deposit struct {
	Account string `json:"account"`
	ID      string `json:"id"`
	Cents   int    `json:"cents"`
}

type Account struct {
	Name       string    `json:"name"`
	Generation int       `json:"generation"`
	Cents      int       `json:"cents"`
	RecentIDs  []string  `json:"recent_ids"`
	Backlog    []Deposit `json:"backlog"`
}

var (
	Accounts = quorate.DefineTask[Account, int]("{bank}accounts", quorate.TaskOptions{Keep: 7 * day, Message: Deposit{}})
	Deposits = quorate.DefineTask[Deposit, struct{}]("{bank}deposits", quorate.TaskOptions{Keep: 7 * day})
)

// KeepAccount is an endless workflow: an account takes deposits for ever, and continues as a new job.
func (h Handlers) KeepAccount(ctx context.Context, job *quorate.Job[Account]) (_ int, err error) {
	account := job.Body
	for n := range max(depositsPerJob, len(account.Backlog)) {
		var deposit Deposit
		if len(account.Backlog) > 0 {
			deposit, account.Backlog = account.Backlog[0], account.Backlog[1:]
		} else if deposit, _, err = quorate.Receive[Deposit](ctx, job.Delivery, fmt.Sprint("deposit ", n), 0); err != nil {
			return 0, err
		}
		if slices.Contains(account.RecentIDs, deposit.ID) {
			continue
		}
		account.RecentIDs = append(account.RecentIDs, deposit.ID)
		account.Cents += deposit.Cents
		_, err = quorate.Step(ctx, job.Delivery, fmt.Sprint("notify ", n), func(ctx context.Context) (bool, error) {
			return true, h.Notify(ctx, account.Name, account.Cents, account.Name+":"+deposit.ID)
		})
		if err != nil {
			return 0, err
		}
	}

	for n := 0; ; n++ {
		deposit, ok, err := quorate.ReceiveOrClose[Deposit](ctx, job.Delivery, fmt.Sprint("rest ", n), 0)
		if err != nil {
			return 0, err
		} else if !ok {
			break
		}
		if !slices.Contains(account.RecentIDs, deposit.ID) {
			account.Backlog = append(account.Backlog, deposit)
		}
	}

	account.Generation++
	account.RecentIDs = account.RecentIDs[max(0, len(account.RecentIDs)-recentIDs):]
	generation := strconv.Itoa(account.Generation)
	job.Tx().Set("{bank}generation:"+account.Name, []byte(generation), nil)
	successor := &quorate.PublishOptions{Name: account.Name + ":" + generation}
	return account.Cents, Accounts.On(job.Client()).SubmitTx(ctx, job.Tx(), account, successor)
}

// Send returns nil when a job of the account has accepted the deposit.
func Send(ctx context.Context, q *quorate.Client, deposit Deposit) error {
	accounts := Accounts.On(q)
	for {
		generation, err := q.Get(ctx, "{bank}generation:"+deposit.Account)
		name := deposit.Account + ":" + cmp.Or(string(generation), "0")
		if errors.Is(err, quorate.ErrNotFound) {
			// JSON has null for a nil slice, which a worker in another language would refuse.
			empty := Account{Name: deposit.Account, RecentIDs: []string{}, Backlog: []Deposit{}}
			_, err = accounts.Submit(ctx, empty, &quorate.PublishOptions{Name: name})
		}
		if err != nil {
			return err
		}
		handle, err := accounts.Find(ctx, name)
		if err != nil {
			return err
		}
		_, err = handle.Send(ctx, deposit, &quorate.SendOptions{ID: deposit.ID})
		if !errors.Is(err, quorate.ErrNotFound) {
			return err
		}
		// The result commits together with the successor.
		if _, err := handle.Result(ctx); err != nil {
			return err
		}
	}
}

// Forward is the handler of Deposits.
func Forward(ctx context.Context, job *quorate.Job[Deposit]) (struct{}, error) {
	// Send may wait for the account's job, which may need the slot of this handler.
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	err := Send(ctx, job.Client(), job.Body)
	if errors.Is(err, context.DeadlineExceeded) {
		err = quorate.Postpone(time.Second)
	}
	return struct{}{}, err
}
