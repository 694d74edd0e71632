// The Go worker of client/benchmarks, whose main.rs describes the arguments and the output.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strconv"
	"sync/atomic"
	"time"

	quorate "github.com/quorate/quorate/client/go"
	"github.com/quorate/quorate/client/go/benchmarks/internal/cpu"
)

func main() {
	if len(os.Args) != 5 {
		log.Fatal("usage: taskworker ADDRESS TOPIC JOBS CONCURRENCY")
	}
	jobs := must(strconv.ParseInt(os.Args[3], 10, 64))
	options := &quorate.RunOptions{Concurrency: must(strconv.Atoi(os.Args[4]))}
	q := must(quorate.Connect(context.Background(), "quorate://"+os.Args[1], nil))
	defer q.Close()
	task := quorate.DefineTask[int, int](os.Args[2], quorate.TaskOptions{Keep: time.Hour})

	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	var handled atomic.Int64
	begunAt := time.Now()
	cpuBefore := cpu.Time()
	app := quorate.NewApp()
	quorate.AddHandler(app, task, func(ctx context.Context, job *quorate.Job[int]) (sum int, err error) {
		for step := range job.Body {
			sum += must(quorate.Step(ctx, job.Delivery, "step "+strconv.Itoa(step),
				func(context.Context) (int, error) { return 1, nil }))
		}
		if handled.Add(1) == jobs {
			stop()
		}
		return sum, nil
	}, nil)
	check(app.Run(ctx, q, options))
	fmt.Println(time.Since(begunAt).Seconds(), (cpu.Time() - cpuBefore).Seconds())
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}
