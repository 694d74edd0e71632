// Lockers of rueidislock on both followers wait for one lock, through scripts and CLIENT TRACKING.
package main

import (
	"context"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/redis/rueidis"
	"github.com/redis/rueidis/rueidislock"
)

const (
	waiters  = 2
	validity = 4 * time.Second
	// The holder renews its lock this often.
	renewalInterval = 250 * time.Millisecond
	renewals        = 6
	// A waiter runs its script once for each renewal, and a few times while the renewal is under way.
	commandsPerRenewalMax = 25
)

// countingClient counts the commands of a locker.
type countingClient struct {
	rueidis.Client
	commands *atomic.Int64
}

func (c countingClient) Do(ctx context.Context, command rueidis.Completed) rueidis.RedisResult {
	c.commands.Add(1)
	return c.Client.Do(ctx, command)
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func newLocker(address string, commands *atomic.Int64) rueidislock.Locker {
	locker, err := rueidislock.NewLocker(rueidislock.LockerOption{
		ClientOption: rueidis.ClientOption{InitAddress: []string{address}},
		ClientBuilder: func(option rueidis.ClientOption) (rueidis.Client, error) {
			client, err := rueidis.NewClient(option)
			return countingClient{client, commands}, err
		},
		NoLoopTracking: true,
		KeyMajority:    1,
		KeyValidity:    validity,
		ExtendInterval: renewalInterval,
		// With the default of 20 ms, a slow disk would make an attempt fail.
		TryNextAfter: validity,
	})
	check(err)
	return locker
}

// wait lets the waiters wait for a held lock while `meanwhile` runs. Then each must get the lock alone.
func wait(name string, meanwhile func(held context.Context, commands *atomic.Int64)) {
	addresses := os.Args[1:]
	var commands atomic.Int64
	holder := newLocker(addresses[0], &commands)
	defer holder.Close()
	held, release, err := holder.WithContext(context.Background(), name)
	check(err)

	var lastHeld atomic.Pointer[context.Context]
	lastHeld.Store(&held)
	var waiting sync.WaitGroup
	for waiter := range waiters {
		waiting.Go(func() {
			locker := newLocker(addresses[waiter%len(addresses)], &commands)
			defer locker.Close()
			held, release, err := locker.WithContext(context.Background(), name)
			check(err)
			if previous := *lastHeld.Swap(&held); previous.Err() == nil {
				panic("the lock has two holders")
			}
			release()
		})
	}
	meanwhile(held, &commands)
	release()
	waiting.Wait()
}

func expectFewCommands(held context.Context, commands *atomic.Int64) {
	// Only time can show that nothing happens.
	time.Sleep(renewals * renewalInterval)
	check(held.Err())
	if sent := commands.Load(); sent > renewals*commandsPerRenewalMax*waiters {
		panic(fmt.Sprintf("the lockers have sent %d commands", sent))
	}
}

func main() {
	wait("before", expectFewCommands)
	wait("during", func(context.Context, *atomic.Int64) {
		fmt.Println("kill the leader")
		_, err := os.Stdin.Read(make([]byte, 1))
		check(err)
	})
	wait("after", expectFewCommands)
}
