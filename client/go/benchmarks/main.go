// Compares the Go client with etcd's client and with asynq, and shows its memory over many jobs.
//
// Each measurement starts its own servers on loopback, and the systems take turns. Quorate and etcd
// have three nodes. Redis has one, with appendfsync always.
//
// Each job has a random name and a result, and is kept for a week. Quorate runs it in an app.
package main

import (
	"flag"
	"fmt"
	"slices"
	"strings"
)

var (
	rounds = flag.Int("rounds", 3, "turns of each system")
	parts  = flag.String("parts", "locks,jobs,memory", "what to measure")
)

func main() {
	flag.Parse()
	if strings.Contains(*parts, "locks") {
		compare("lock cycles/s, a lock for each goroutine", "etcd", quorateLocks(*goroutines), etcdLocks(*goroutines))
		compare("lock cycles/s, one lock for all", "etcd", quorateLocks(1), etcdLocks(1))
	}
	if strings.Contains(*parts, "jobs") {
		compare("jobs/s, submitted;jobs/s, drained;jobs/s, one at a time until its result", "asynq", quorateJobs, asynqJobs)
	}
	if strings.Contains(*parts, "memory") {
		measurement(quorateMemory).run()
	}
}

// compare prints the median of each figure, and all rounds. Semicolons separate the titles.
func compare(titles, rival string, ours, theirs measurement) {
	var ourRounds, theirRounds [][]float64
	for range *rounds {
		ourRounds, theirRounds = append(ourRounds, ours.run()), append(theirRounds, theirs.run())
	}
	for i, title := range strings.Split(titles, ";") {
		a, b, middle := column(ourRounds, i), column(theirRounds, i), *rounds/2
		fmt.Printf("%-41s %5.1f times   Quorate %.0f %.0f   %s %.0f %.0f\n",
			title, a[middle]/b[middle], a[middle], a, rival, b[middle], b)
	}
}

func column(rows [][]float64, index int) (figures []float64) {
	for _, row := range rows {
		figures = append(figures, row[index])
	}
	slices.Sort(figures)
	return figures
}
