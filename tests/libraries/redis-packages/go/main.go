// Two clients of go-redis, one on each follower, compete for a mutex of redsync.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"regexp"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/go-redsync/redsync/v4"
	"github.com/go-redsync/redsync/v4/redis/goredis/v9"
	"github.com/redis/go-redis/v9"
)

const threads, rounds = 4, 20

var (
	ctx                         = context.Background()
	failoverErrors              = regexp.MustCompile("INDOUBT|CLUSTERDOWN|deadline exceeded")
	hasLostLeader, hasNewLeader atomic.Bool
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func equal[T comparable](actual, expected T) {
	if actual != expected {
		panic(fmt.Sprintf("expected %v, got %v", expected, actual))
	}
}

func newMutex(client *redis.Client, name string, options ...redsync.Option) *redsync.Mutex {
	return redsync.New(goredis.NewPool(client)).NewMutex(name, options...)
}

func isTaken(err error) bool {
	var taken *redsync.ErrTaken
	return errors.As(err, &taken)
}

// persist repeats a call that the failover has interrupted.
func persist[T any](call func() (T, error)) T {
	for {
		isAfterFailover := hasNewLeader.Load()
		value, err := call()
		if err == nil || !hasLostLeader.Load() || isAfterFailover || !failoverErrors.MatchString(err.Error()) {
			return must(value, err)
		}
		fmt.Println("repeated after", err)
	}
}

// increment would lose an update if the mutex had two holders.
func increment(client *redis.Client) {
	mutex := newMutex(client, "mutex")
	// The mutex is unfair, and Lock gives up after 32 attempts.
	for err := mutex.Lock(); err != nil; err = mutex.Lock() {
		if !isTaken(err) && !failoverErrors.MatchString(err.Error()) {
			panic(err)
		}
	}
	count := persist(func() (int, error) { return client.Get(ctx, "{shop}:count").Int() })
	equal(persist(mutex.Extend), true)
	persist(func() ([]redis.Cmder, error) {
		return client.TxPipelined(ctx, func(pipe redis.Pipeliner) error {
			pipe.Set(ctx, "{shop}:count", count+1, 0)
			pipe.HSet(ctx, "{shop}:totals", "rounds", count+1)
			return nil
		})
	})
	attempts := 0
	equal(persist(func() (bool, error) {
		attempts++
		isReleased, err := mutex.Unlock()
		if attempts > 1 && (isTaken(err) || errors.Is(err, redsync.ErrLockAlreadyExpired)) {
			return true, nil
		}
		return isReleased, err
	}), true)
}

// acrossFailover repeats a step before, during and after the failover, and returns how often.
func acrossFailover(step func(thread int)) int64 {
	var total atomic.Int64
	var running sync.WaitGroup
	running.Add(threads)
	for thread := range threads {
		go func() {
			for left := rounds; left > 0; {
				step(thread)
				if total.Add(1) == threads*rounds {
					hasLostLeader.Store(true)
					fmt.Println("kill the leader")
				}
				if hasNewLeader.Load() {
					left--
				}
			}
			running.Done()
		}()
	}
	must(os.Stdin.Read(make([]byte, 1)))
	hasNewLeader.Store(true)
	running.Wait()
	return total.Load()
}

func main() {
	var clients []*redis.Client
	for _, address := range os.Args[1:] {
		clients = append(clients, redis.NewClient(must(redis.ParseURL("redis://"+address+"/2"))))
	}
	holder, rival := clients[0], clients[1]
	must(holder.Set(ctx, "{shop}:count", 0, 0).Result())
	held := newMutex(holder, "held", redsync.WithExpiry(time.Hour))
	equal(held.Lock(), nil)

	total := acrossFailover(func(thread int) { increment(clients[thread%2]) })
	equal(must(rival.Get(ctx, "{shop}:count").Int64()), total)
	equal(must(rival.HGetAll(ctx, "{shop}:totals").Result())["rounds"], strconv.FormatInt(total, 10))

	next := newMutex(rival, "held")
	equal(isTaken(next.TryLock()), true)
	equal(must(held.Unlock()), true)
	equal(next.Lock(), nil)
	isReleased, _ := held.Unlock()
	equal(isReleased, false)
	equal(must(next.Unlock()), true)
	equal(must(rival.DBSize(ctx).Result()), 2)
}
