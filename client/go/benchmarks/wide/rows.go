package main

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"time"

	quorate "github.com/quorate/quorate/client/go"
	"github.com/redis/go-redis/v9"
)

const keep = 10 * time.Second

type clients struct {
	q *quorate.Client
	r *redis.Client
}

func gives[T any](expected T, call func() (T, error)) side {
	return side{func() (any, error) { return call() }, expected}
}

func succeeds(call func() error) side {
	return side{func() (any, error) { return nil, call() }, nil}
}

func (c clients) values(key string, value []byte) []row {
	return []row{
		{"set",
			succeeds(func() error { return c.q.Set(ctx, key, value, nil) }),
			gives("OK", func() (string, error) { return c.r.Set(ctx, key, value, 0).Result() })},
		{"get",
			gives(value, func() ([]byte, error) { return c.q.Get(ctx, key) }),
			gives(value, func() ([]byte, error) { return c.r.Get(ctx, key).Bytes() })},
		// The library has no subscriber of live messages.
		{"publish live",
			gives(any(int64(0)), func() (any, error) { return c.q.Do(ctx, "PUBLISH", key, value) }),
			gives(0, func() (int64, error) { return c.r.Publish(ctx, key, value).Result() })},
	}
}

func (c clients) counters(key string, _ int) []row {
	limiter := key + "limiter"
	return []row{
		{"increment",
			gives(0, func() (int64, error) { return c.q.Increment(ctx, key, 0) }),
			gives(0, func() (int64, error) { return c.r.IncrBy(ctx, key, 0).Result() })},
		{"rate limit",
			gives(true, func() (bool, error) {
				result, err := c.q.RateLimit(ctx, limiter, 1e6, time.Second, nil)
				return result.Allowed, err
			}),
			gives(1, func() (int64, error) {
				return must(c.r.Do(ctx, "RATELIMIT", limiter, 1_000_000, "1s").Int64Slice())[0], nil
			})},
		{"lock and unlock",
			succeeds(func() error { return must(c.q.Lock(ctx, key, nil)).Unlock(ctx) }),
			gives(1, func() (int, error) {
				token := must(c.r.Do(ctx, "LOCK", key, "OWNER", rand.Text(), "TTL", 30_000, "WAIT", 30_000).Int64())
				return c.r.Do(ctx, "UNLOCK", key, "TOKEN", token).Int()
			})},
	}
}

// entries returns the same entries for both libraries.
func entries(prefix string, count int) (keys []string, ours map[string][]byte, peer map[string]string) {
	ours, peer = map[string][]byte{}, map[string]string{}
	for i := range count {
		key := prefix + strconv.Itoa(i)
		keys, ours[key], peer[key] = append(keys, key), small, string(small)
	}
	return keys, ours, peer
}

func (c clients) manyKeys(prefix string, count int) []row {
	keys, ours, peer := entries(prefix, count)
	return []row{
		{"set many",
			succeeds(func() error { return c.q.SetMany(ctx, ours) }),
			gives("OK", func() (string, error) { return c.r.MSet(ctx, peer).Result() })},
		{"get many",
			gives(slices.Repeat([][]byte{small}, count), func() ([][]byte, error) { return c.q.GetMany(ctx, keys...) }),
			gives(slices.Repeat([]any{string(small)}, count), func() ([]any, error) { return c.r.MGet(ctx, keys...).Result() })},
		{"get prefix",
			gives(ours, func() (map[string][]byte, error) { return c.q.GetPrefix(ctx, prefix) }),
			gives(count, func() (int, error) {
				return len(must(c.r.Do(ctx, "GETPREFIX", prefix).Result()).(map[any]any)["values"].(map[any]any)), nil
			})},
		{"transaction",
			gives(slices.Repeat([]any{"OK"}, count), func() ([]any, error) {
				var tx quorate.Tx
				for _, key := range keys {
					tx.Set(key, small, nil)
				}
				return c.q.Commit(ctx, &tx)
			}),
			gives(count, func() (int, error) {
				tx := c.r.TxPipeline()
				for _, key := range keys {
					tx.Set(ctx, key, small, 0)
				}
				replies, err := tx.Exec(ctx)
				return len(replies), err
			})},
	}
}

func (c clients) hashes(key string, count int) []row {
	names, ours, peer := entries("field:", count)
	return []row{
		{"set fields",
			gives(0, func() (int, error) { return c.q.SetFields(ctx, key, ours) }),
			gives(0, func() (int64, error) { return c.r.HSet(ctx, key, peer).Result() })},
		{"get hash",
			gives(ours, func() (map[string][]byte, error) { return c.q.GetHash(ctx, key) }),
			gives(peer, func() (map[string]string, error) { return c.r.HGetAll(ctx, key).Result() })},
		{"get field",
			gives(small, func() ([]byte, error) { return c.q.GetField(ctx, key, names[1]) }),
			gives(small, func() ([]byte, error) { return c.r.HGet(ctx, key, names[1]).Bytes() })},
	}
}

type batch struct {
	count int
	body  []byte
}

// ackWords returns the arguments of the ACK for a reply to FETCH.
func ackWords(topic string, fetched any) []any {
	words := []any{topic}
	for _, message := range fetched.([]any) {
		words = append(words, fmt.Sprintf("%d@%d", message.([]any)[:2]...))
	}
	return words
}

// Only the library's workers fetch and acknowledge, so both sides send these commands raw.
func (c clients) messages(name string, b batch) []row {
	topic := quorate.NewTopic[[]byte](c.q, name)
	ours := func() (any, error) {
		if b.count == 1 {
			must(topic.Publish(ctx, b.body, nil))
		} else {
			var tx quorate.Tx
			for range b.count {
				must(0, topic.PublishTx(ctx, &tx, b.body, nil))
			}
			must(c.q.Commit(ctx, &tx))
		}
		return c.q.Do(ctx, "ACK", ackWords(name, must(c.q.Do(ctx, "FETCH", name, "COUNT", b.count)))...)
	}
	peer := func() (int, error) {
		if b.count == 1 {
			must(c.r.Do(ctx, "PUB", name, b.body).Result())
		} else {
			tx := c.r.TxPipeline()
			for range b.count {
				tx.Do(ctx, "PUB", name, b.body)
			}
			must(tx.Exec(ctx))
		}
		words := ackWords(name, must(c.r.Do(ctx, "FETCH", name, "COUNT", b.count).Result()))
		return c.r.Do(ctx, append([]any{"ACK"}, words...)...).Int()
	}
	return []row{{"publish, fetch and ack", gives(any(int64(b.count)), ours), gives(b.count, peer)}}
}

type line struct {
	SKU   string  `json:"sku"`
	Count int     `json:"count"`
	Price float64 `json:"price"`
	Note  *string `json:"note"`
}

type order struct {
	ID    string `json:"id"`
	Lines []line `json:"lines"`
}

// The peer has no worker: it sends the four requests of a job in a row, and checks what it reads.
func (c clients) tasks(topic string, count int) []row {
	body := order{ID: "order-1"}
	for i := range count {
		body.Lines = append(body.Lines, line{SKU: "sku-" + strconv.Itoa(i), Count: i, Price: float64(i) + 0.5})
	}
	task := quorate.DefineTask[order, order](topic, quorate.TaskOptions{Keep: keep})
	app := quorate.NewApp()
	echo := func(_ context.Context, job *quorate.Job[order]) (order, error) { return job.Body, nil }
	quorate.AddHandler(app, task, echo, nil)
	go app.Run(ctx, c.q, nil)
	ours := func() (order, error) { return must(task.On(c.q).Submit(ctx, body, nil)).Result(ctx) }
	queue := "{" + topic + "}peer"
	peer := func() (result order, err error) {
		must(c.r.Do(ctx, "PUB", queue, must(json.Marshal(body))).Result())
		message := must(c.r.Do(ctx, "FETCH", queue).Slice())[0].([]any)
		var read order
		must(0, json.Unmarshal([]byte(message[2].(string)), &read))
		key, tx := fmt.Sprint(queue, message[0]), c.r.TxPipeline()
		tx.Set(ctx, key, must(json.Marshal(read)), keep)
		tx.Do(ctx, "ACK", queue, fmt.Sprintf("%d@%d", message[:2]...))
		must(tx.Exec(ctx))
		err = json.Unmarshal(must(c.r.Get(ctx, key).Bytes()), &result)
		return result, err
	}
	return []row{{"typed task", gives(body, ours), gives(body, peer)}}
}
