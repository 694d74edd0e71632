// The driver of the Go client. `.ci/go driver` builds it.
package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"

	quorate "github.com/quorate/quorate/client/go"
)

type job = quorate.Job[[]byte]

var (
	q *quorate.Client
	// A stop lets the present step finish, so calls do not get its context.
	always = context.Background()
)

var activities = map[string]func(stop context.Context, name string, args []string) error{
	"count": count, "publish": publish, "work": work, "contend": contend, "hold": hold, "follow": follow,
	"put": put, "visit": visit, "campaign": campaign, "join": join, "handle": handle,
	"obey": obey, "flow": flow, "ask": ask, "attempt": attempt, "serve": serve,
	"keep": keep, "order": order, "steer": steer,
}

func main() {
	var err error
	if q, err = quorate.Connect(always, "", nil); err != nil {
		log.Fatal(err)
	}
	defer q.Close()
	stops := map[string][]context.CancelFunc{}
	running := map[string]*sync.WaitGroup{}
	for command := range activities {
		running[command] = new(sync.WaitGroup)
	}
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		words := strings.Fields(lines.Text())
		command, name := words[0], words[1]
		if command == "stop" {
			for _, stop := range stops[name] {
				stop()
			}
			running[name].Wait()
			fmt.Println("stopped", name)
			continue
		}
		ctx, stop := context.WithCancel(always)
		stops[command] = append(stops[command], stop)
		running[command].Add(1)
		go func() {
			defer running[command].Done()
			reportFailure(name, activities[command](ctx, name, words[2:]))
		}()
	}
}

func reportFailure(name string, err error) {
	kind := "other"
	switch {
	case err == nil, errors.Is(err, quorate.ErrClosed):
		return
	case errors.Is(err, quorate.ErrInDoubt):
		kind = "in-doubt"
	case errors.Is(err, quorate.ErrAuth):
		kind = "auth"
	}
	fmt.Println("failed", name, kind, strings.Join(strings.Fields(err.Error()), " "))
}

// report prints an event unless its call has failed.
func report(err error, words ...any) error {
	if err == nil {
		fmt.Println(words...)
	}
	return err
}

func repeat(stop context.Context, step func() error) error {
	for {
		if time.Sleep(30 * time.Millisecond); stop.Err() != nil {
			return nil
		}
		if err := step(); err != nil {
			return err
		}
	}
}

func number(text string) int {
	value, _ := strconv.Atoi(text)
	return value
}

func millis(text string) time.Duration { return time.Duration(number(text)) * time.Millisecond }

func successor(ctx context.Context, key string) ([]byte, error) {
	state, err := q.GetVersioned(ctx, key)
	return fmt.Append(nil, number(string(state.Value))+1), err
}

func topic(name string) *quorate.Topic[[]byte] { return quorate.NewTopic[[]byte](q, name) }

func count(stop context.Context, key string, _ []string) error {
	return repeat(stop, func() error {
		value, err := q.Increment(always, key, 1)
		return report(err, "counted", key, value)
	})
}

func put(_ context.Context, name string, args []string) error {
	_, err := topic(name).Publish(always, []byte(args[0]), nil)
	return report(err, "published", name, args[0])
}

func publish(stop context.Context, name string, _ []string) error {
	body := 0
	return repeat(stop, func() error {
		body++
		return put(stop, name, []string{strconv.Itoa(body)})
	})
}

func work(stop context.Context, name string, _ []string) error {
	return topic(name).Work(stop, func(_ context.Context, j *job) error {
		j.Tx().Increment(name+":done:"+string(j.Body), 1)
		return report(nil, "worked", name, string(j.Body))
	}, &quorate.WorkOptions{Concurrency: 4, Lease: 3 * time.Second})
}

func contend(stop context.Context, name string, _ []string) error {
	return repeat(stop, func() error {
		lock, err := q.Lock(always, name, &quorate.LockOptions{TTL: 3 * time.Second})
		if err != nil {
			return err
		}
		defer lock.Unlock(always)
		value, err := successor(always, name+":value")
		if err == nil {
			err = q.Set(always, name+":value", value, &quorate.SetOptions{Fence: lock})
		}
		if errors.Is(err, quorate.ErrFenced) {
			return nil
		}
		return report(err, "wrote", name, string(value), lock.Token())
	})
}

func hold(stop context.Context, name string, args []string) error {
	lock, err := q.Lock(always, name, &quorate.LockOptions{TTL: millis(args[0])})
	if err != nil {
		return err
	}
	defer lock.Unlock(always)
	fmt.Println("held", name, lock.Token())
	defer context.AfterFunc(lock.Context(), func() { fmt.Println("lost", name) })()
	<-stop.Done()
	return nil
}

func follow(_ context.Context, key string, _ []string) error {
	for state, err := range q.Follow(always, key) {
		if err != nil {
			return err
		}
		fmt.Println("saw", key, number(string(state.Value)))
	}
	return nil
}

func visit(_ context.Context, name string, _ []string) error {
	lock, err := q.Lock(always, name, nil)
	if err != nil {
		return err
	}
	return report(lock.Unlock(always), "visited", name, lock.Token())
}

func campaign(stop context.Context, name string, args []string) error {
	lock, err := q.Campaign(always, name, args[0], &quorate.MemberOptions{TTL: millis(args[1])})
	if err != nil {
		return err
	}
	defer lock.Unlock(always)
	fmt.Println("leads", name, lock.Token())
	<-stop.Done()
	return nil
}

func join(stop context.Context, name string, args []string) error {
	membership, err := q.Join(always, name, args[0], &quorate.MemberOptions{TTL: millis(args[1])})
	if err != nil {
		return err
	}
	defer membership.Leave(always)
	fmt.Println("joined", name)
	<-stop.Done()
	return nil
}

func handle(stop context.Context, name string, args []string) error {
	options := &quorate.WorkOptions{Concurrency: number(args[0]), Lease: millis(args[1]), TimeLimit: millis(args[2])}
	return topic(name).Work(stop, func(ctx context.Context, j *job) error {
		fmt.Println("began", name, string(j.Body), j.Attempt, j.Failures, map[bool]int{true: 1}[j.LastAttempt])
		j.Tx().Increment(name+":done:"+string(j.Body), 1)
		return act(ctx, j, options.Lease)
	}, options)
}

func act(ctx context.Context, j *job, lease time.Duration) error {
	switch action, _, _ := strings.Cut(string(j.Body), "-"); action {
	case "nap":
		time.Sleep(300 * time.Millisecond)
	case "crash":
		time.Sleep(100 * time.Millisecond)
		os.Exit(9)
	case "block":
		time.Sleep(2 * lease)
	case "hang":
		<-ctx.Done()
	case "forward":
		return topic(j.Topic+":next").PublishTx(ctx, j.Tx(), j.Body, nil)
	case "add":
		if _, err := j.Lock(ctx, j.Topic+":lock"); err != nil {
			return err
		}
		sum, err := successor(ctx, j.Topic+":sum")
		j.Tx().Set(j.Topic+":sum", sum, nil)
		return err
	case "postpone":
		if j.Attempt < 7 {
			return quorate.Postpone(10 * time.Millisecond)
		} else if j.Attempt == 7 {
			return errors.New("the first failure")
		}
	}
	return nil
}
