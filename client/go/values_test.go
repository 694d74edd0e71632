package quorate_test

import (
	"context"
	"encoding/json"
	"fmt"
	"math"
	"math/rand/v2"
	"reflect"
	"strings"
	"testing"
	"time"

	quorate "github.com/quorate/quorate/client/go"
)

const lossRefusal = "would not come back equal"

type parcel struct {
	Text   string
	ID     uint64 `json:"id,omitempty"`
	Weight float64
	Raw    []byte
	At     time.Time
	Counts map[string]int64
	Inner  *parcel
	Extra  any
	secret int
}

// parcels makes values that either come back as reflect.DeepEqual demands, or lose something.
type parcels struct {
	*rand.Rand
	isLossy bool
}

func pick[T any](p parcels, choices ...T) T { return choices[p.IntN(len(choices))] }

func (p parcels) text() string {
	if p.isLossy && p.IntN(12) == 0 {
		return pick(p, "\xff", "th\xe9", "\xed\xa0\x80")
	}
	return pick(p, "", "<grüß 😀>", "\x00\u2028\ufffd", `"3.0\`, "12345678901234567890")
}

func (p parcels) float() float64 {
	return pick(p, 0, 3, -0.1, 1e18, 1e21, math.MaxFloat64, math.SmallestNonzeroFloat64, p.NormFloat64())
}

func (p parcels) anything(depth int) any {
	switch choice := p.IntN(7); {
	case p.isLossy && p.IntN(8) == 0:
		return pick[any](p, time.Unix(7, 0), []byte{1}, struct{ A int }{1}, map[int]bool{1: true})
	case choice == 0 && depth > 0:
		return []any{p.anything(depth - 1), p.anything(depth - 1)}
	case choice == 1 && depth > 0:
		return map[string]any{p.text(): p.anything(depth - 1)}
	}
	return pick[any](p, nil, true, p.text(), p.float(), json.Number(fmt.Sprint(p.Uint64()|1<<60|1)))
}

func (p parcels) next(depth int) parcel {
	value := parcel{
		Text: p.text(), ID: pick(p, 0, p.Uint64()), Weight: p.float(), Raw: pick(p, nil, []byte{255, 0}),
		At: time.Unix(p.Int64N(1<<32), p.Int64N(1e9)).UTC(), Counts: map[string]int64{p.text(): -p.Int64()}, Extra: p.anything(3),
	}
	if depth > 0 && p.IntN(2) == 0 {
		inner := p.next(depth - 1)
		value.Inner = &inner
	}
	if p.isLossy && p.IntN(12) == 0 {
		value.secret = 1
	}
	return value
}

// travel returns a value as it has come back from each of its uses, or the errors.
func travel(q *quorate.Client, topic string, sent parcel) (back map[string]parcel, errs map[string]error) {
	back, errs = map[string]parcel{}, map[string]error{}
	task := quorate.NewTask[parcel, parcel](q, topic)
	_, errs["body"] = task.Publish(ctx, sent, &quorate.PublishOptions{Key: "body"})
	ofStep := must(task.Submit(ctx, parcel{}, &quorate.PublishOptions{Key: "step"}))
	ofResult := must(task.Submit(ctx, parcel{}, &quorate.PublishOptions{Key: "result"}))
	_, errs["signal"] = task.Handle(must(task.Publish(ctx, parcel{}, &quorate.PublishOptions{Key: "signal"}))).Signal(ctx, "go", sent)
	var tx quorate.Tx
	tx.Signal(topic, must(task.Publish(ctx, parcel{}, &quorate.PublishOptions{Key: "transaction"})), "go", &sent)
	_, errs["transaction"] = q.Commit(ctx, &tx)
	must(0, task.Work(ctx, func(ctx context.Context, j *quorate.Job[parcel]) (result parcel, err error) {
		switch j.Key {
		case "body":
			back[j.Key] = j.Body
		case "step":
			back[j.Key], err = quorate.Step(ctx, j.Delivery, "pack", func(context.Context) (parcel, error) { return sent, nil })
		case "result":
			result, errs["progress"] = sent, j.SetProgress(ctx, sent)
		default:
			back[j.Key], err = quorate.WaitFor[parcel](ctx, j.Delivery, "go", 0)
		}
		return result, err
	}, untilEmpty))
	_, errs["step"] = ofStep.Result(ctx)
	back["result"], errs["result"] = ofResult.Result(ctx)
	var progress parcel
	_ = ofResult.Progress(ctx, &progress)
	back["progress"] = progress
	return back, errs
}

// survivesJSON needs no code of the library. Each number in an `any` is a float64, or a large integer.
func survivesJSON(sent parcel) bool {
	var withoutNumbers func(any) any
	withoutNumbers = func(value any) any {
		switch value := value.(type) {
		case json.Number:
			return must(value.Float64())
		case []any:
			return []any{withoutNumbers(value[0]), withoutNumbers(value[1])}
		case map[string]any:
			for key, inner := range value {
				return map[string]any{key: withoutNumbers(inner)}
			}
		}
		return value
	}
	if sent.Inner != nil && !survivesJSON(*sent.Inner) {
		return false
	}
	sent.Inner, sent.Extra = nil, withoutNumbers(sent.Extra)
	var back parcel
	return json.Unmarshal(must(json.Marshal(sent)), &back) == nil && reflect.DeepEqual(back, sent)
}

func TestEachValueComesBackEqualOrIsRefused(t *testing.T) {
	q, lost := client(t), 0
	const seeds = 24
	for seed := range uint64(seeds) {
		sent := parcels{rand.New(rand.NewPCG(seed, 0)), seed%3 > 0}.next(2)
		back, errs := travel(q, fmt.Sprint("parcels", seed), sent)
		isEqual := survivesJSON(sent)
		for _, use := range []string{"body", "step", "signal", "transaction", "result", "progress"} {
			if isEqual {
				is(t, errs[use], nil)
				equal(t, back[use], sent)
			} else {
				says(t, errs[use], lossRefusal)
			}
		}
		if !isEqual {
			lost++
		}
	}
	if lost < seeds/4 || lost > seeds*2/3 {
		t.Fatalf("%d of %d values have lost something", lost, seeds)
	}
}

func TestARefusalNamesThePlaceOfTheLossButNoData(t *testing.T) {
	q, _ := onSharedNode(t)
	topic := quorate.NewTopic[parcel](q, newTopic(t))
	_, err := topic.Publish(ctx, parcel{Text: "password\xff"}, nil)
	is(t, err, quorate.ErrInvalid, "at .Text, a string is not valid UTF-8")
	equal(t, strings.Contains(err.Error(), "password"), false)
	_, err = topic.Publish(ctx, parcel{Inner: &parcel{secret: 1}}, nil)
	is(t, err, quorate.ErrInvalid, "at .Inner, the field secret of a quorate_test.parcel is not exported")
}

func TestAWholeFloatOfAnotherLanguageIsAnInteger(t *testing.T) {
	q := client(t)
	for _, body := range []string{"3.0", "-2e2", "3.5"} {
		must(q.Do(ctx, "PUB", "jobs", body))
	}
	topic := quorate.NewTopic[int](q, "jobs")
	var bodies []int
	is(t, topic.Work(ctx, func(_ context.Context, j *job) error { bodies = append(bodies, j.Body); return nil }, untilEmpty), nil)
	equal(t, bodies, []int{3, -200})
	equal(t, pull(t, topic.Jobs(ctx, ""))().Failures, 1)
}
