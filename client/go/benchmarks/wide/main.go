// Wide times each family of calls beside go-redis, in turn, on one node. `bench-client wide` runs it.
//
//	go run ./wide HOST:PORT [FILTER]
//
// For each row whose name contains FILTER, it prints a line of JSON with this process's CPU time for
// a call.
package main

import (
	"bytes"
	"context"
	"crypto/rand"
	"fmt"
	"log"
	"os"
	"reflect"
	"runtime"
	"strings"
	"time"

	quorate "github.com/quorate/quorate/client/go"
	"github.com/quorate/quorate/client/go/benchmarks/internal/cpu"
	"github.com/redis/go-redis/v9"
)

const (
	turnTime = 80 * time.Millisecond
	turns    = 7
)

var (
	ctx   = context.Background()
	small = bytes.Repeat([]byte("x"), 100)
	large = bytes.Repeat([]byte("x"), 1_000_000)
)

// A side is a call, and the result that it must have.
type side struct {
	call     func() (any, error)
	expected any
}

// A row may read what the rows before it have written.
type row struct {
	title      string
	ours, peer side
}

func main() {
	if len(os.Args) < 2 || len(os.Args) > 3 {
		log.Fatal("usage: wide HOST:PORT [FILTER]")
	}
	c := clients{must(quorate.Connect(ctx, "quorate://"+os.Args[1], nil)), redis.NewClient(&redis.Options{Addr: os.Args[1]})}
	defer c.q.Close()
	run("100 B", c.values, small)
	run("1 MB", c.values, large)
	run("one key", c.counters, 0)
	run("10 keys", c.manyKeys, 10)
	run("1,000 keys", c.manyKeys, 1000)
	run("10 fields", c.hashes, 10)
	run("10,000 fields", c.hashes, 10_000)
	run("100 B", c.messages, batch{1, small})
	run("1 MB", c.messages, batch{1, large})
	run("1,000 messages", c.messages, batch{1000, small})
	run("2 lines", c.tasks, 2)
	run("2,000 lines", c.tasks, 2000)
}

// run gives a family a name for its data and an input, and prints its rows.
func run[T any](size string, family func(string, T) []row, input T) {
	for _, r := range family("wide:"+rand.Text()[:8]+":", input) {
		name := r.title + ", " + size
		must(r.ours.call())
		if len(os.Args) == 2 || strings.Contains(name, os.Args[2]) {
			ours, peer := measure(name, r)
			fmt.Printf(`{"name": %q, "peer": "go-redis", "ours_us": %.1f, "peer_us": %.1f}`+"\n", name, ours, peer)
		}
	}
}

// measure returns the CPU time for one call of each side, in µs. The first turn warms up.
func measure(name string, r row) (ours, peer float64) {
	var micros, calls [2]float64
	for turn := range turns + 1 {
		for i, s := range []side{r.ours, r.peer} {
			runtime.GC() // Each side pays only for its own garbage.
			var result any
			count, before := 0.0, cpu.Time()
			for until := time.Now().Add(turnTime); count == 0 || time.Now().Before(until); count++ {
				result = must(s.call())
			}
			if turn > 0 {
				micros[i] += float64((cpu.Time() - before).Microseconds())
				calls[i] += count
			}
			if !reflect.DeepEqual(result, s.expected) {
				log.Fatalf("%s has the result %.200s", name, fmt.Sprintf("%#v", result))
			}
		}
	}
	return micros[0] / calls[0], micros[1] / calls[1]
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}
