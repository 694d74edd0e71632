package rules

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/quorate/quorate/client/go/internal/wire"
)

// fields is an object of the vectors. An absent field has its zero value.
type fields map[string]any

func (f fields) text(name string) string    { return wire.As[string](f[name]) }
func (f fields) flag(name string) bool      { return wire.As[bool](f[name]) }
func (f fields) number(name string) int     { return int(wire.As[float64](f[name])) }
func (f fields) object(name string) fields  { return wire.As[map[string]any](f[name]) }
func (f fields) list(name string) []any     { return wire.As[[]any](f[name]) }
func (f fields) time(name string) time.Time { return time.UnixMilli(int64(f.number(name))) }

func (f fields) duration(name string) time.Duration {
	return time.Duration(f.number(name)) * time.Millisecond
}

func (f fields) job() Job { return Job{f.text("tenant"), f.time("begun_at_ms")} }

func (f fields) limits() *Limits {
	if f == nil {
		return nil
	}
	return &Limits{HasLimit: f.flag("has_limit"), HasTenants: f.flag("has_tenants")}
}

func eachCase(t *testing.T, section string, check func(*testing.T, fields)) {
	var all fields
	text, err := os.ReadFile("../../../../tests/data/worker_rules.json")
	if err = cmp.Or(err, json.Unmarshal(text, &all)); err != nil || len(all.list(section)) == 0 {
		t.Fatalf("no vectors for %s: %v", section, err)
	}
	for _, it := range all.list(section) {
		vector := fields(it.(map[string]any))
		t.Run(vector.text("name"), func(t *testing.T) { check(t, vector) })
	}
}

// checkCalls makes the calls of a case. An empty text stands for null.
func checkCalls(t *testing.T, vector fields, methods map[string]func(fields) any) {
	for at, it := range vector.list("calls") {
		call := fields(it.(map[string]any))
		for range max(call.number("times"), 1) {
			got := methods[call.text("call")](call)
			if want, isChecked := call["returns"]; isChecked && fmt.Sprint(got) != fmt.Sprint(cmp.Or[any](want, "")) {
				t.Fatalf("call %d, %v: got %v", at, call, got)
			}
		}
	}
}

func equal(t *testing.T, got, want any) {
	t.Helper()
	if !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

func TestOutcome(t *testing.T) {
	eachCase(t, "outcome", func(t *testing.T, vector fields) {
		given, expect := vector.object("given"), vector.object("expect")
		o := Outcome{Kind: Kind(given.text("kind")), Delay: given.duration("delay_ms"), Reason: given.text("reason")}
		var nack *Nack
		if n := expect.object("nack"); n != nil {
			nack = &Nack{n.flag("keep"), n.flag("dead"), n.flag("backoff"), n["delay_ms"] != nil, n.duration("delay_ms"), n.text("reason")}
		}
		equal(t, NackFor(o, given.number("attempt"), given.flag("is_dead_letter"), wire.As[float64](given["random"])), nack)
		equal(t, o.Kind == Done, expect.flag("needs_ack"))
		equal(t, o.IsFailure(), expect.flag("is_failure"))
		equal(t, o.FailsForGood(given.flag("is_last_attempt"), given.flag("is_dead_letter")), expect.flag("fails_for_good"))
	})
}

func TestDecision(t *testing.T) {
	outcome := func(f fields) *Outcome {
		return &Outcome{Kind: Kind(f.text("kind")), IsProvisional: f.flag("provisional")}
	}
	kind := func(err error) Kind { return cmp.Or(wire.As[*Outcome](err), new(Outcome)).Kind }
	eachCase(t, "decision", func(t *testing.T, vector fields) {
		var d Decision
		checkCalls(t, vector, map[string]func(fields) any{
			"is_open":  func(fields) any { return d.IsOpen() },
			"close":    func(fields) any { d.IsClosed = true; return nil },
			"decide":   func(f fields) any { return kind(d.Decide(outcome(f))) },
			"standing": func(f fields) any { return kind(d.Standing(f.flag("has_cause"))) },
			"overrule": func(f fields) any {
				// Go returns each earlier outcome, and the vectors only a failure.
				if earlier := d.Overrule(outcome(f)).(*Outcome); earlier.IsFailure() {
					return earlier.Kind
				}
				return ""
			},
		})
	})
}

func TestOverlap(t *testing.T) {
	names := func(f fields) (all []string) {
		for _, name := range f.list("names") {
			all = append(all, name.(string))
		}
		return all
	}
	eachCase(t, "overlap", func(t *testing.T, vector fields) {
		var o Overlap
		checkCalls(t, vector, map[string]func(fields) any{
			"begin":        func(f fields) any { return o.Begin(CallKind(f.text("kind"))) },
			"end":          func(fields) any { o.End(); return nil },
			"at_return":    func(fields) any { return o.AtReturn() },
			"claim_stored": func(f fields) any { return o.ClaimStored(names(f)[0]) },
			"unclaim":      func(f fields) any { o.Unclaim(names(f)); return nil },
			"claim": func(f fields) any {
				err := o.Claim(names(f))
				if phrase := f.text("returns"); phrase != "" && strings.Contains(fmt.Sprint(err), phrase) {
					return phrase
				}
				return cmp.Or[any](err, "")
			},
		})
	})
}

func TestPrefetch(t *testing.T) {
	eachCase(t, "prefetch", func(t *testing.T, vector fields) {
		var p Prefetch
		withRunning := func(f fields) *Prefetch {
			var jobs []Job
			for _, job := range slices.Backward(f.list("running")) { // A worker has them in any order.
				jobs = append(jobs, fields(job.(map[string]any)).job())
			}
			p.Running = slices.Values(jobs)
			return &p
		}
		checkCalls(t, vector, map[string]func(fields) any{
			"note_tenant":       func(fields) any { p.HasTenants = true; return nil },
			"note_end":          func(f fields) any { p.NoteEnd(f.job(), f.time("now_ms")); return nil },
			"note_limits":       func(f fields) any { p.NoteLimits(f.object("limits").limits(), f.time("now_ms")); return nil },
			"should_ask_limits": func(f fields) any { return withRunning(f).ShouldAskLimits(f.time("now_ms")) },
			"count":             func(f fields) any { return withRunning(f).Count(f.time("now_ms")) },
			"held_until": func(f fields) any {
				if until := withRunning(f).HeldUntil(f.text("tenant"), f.time("now_ms")); !until.IsZero() {
					return until.UnixMilli()
				}
				return ""
			},
		})
	})
}

// asReply gives JSON the types of a node's reply.
func asReply(value any) any {
	switch value := value.(type) {
	case string:
		return []byte(value)
	case float64:
		return int64(value)
	case []any:
		for at := range value {
			value[at] = asReply(value[at])
		}
	case map[string]any:
		var reply wire.Map
		for name, field := range value {
			reply = append(reply, wire.Map{{Name: []byte(name), Value: asReply(field)}}...)
		}
		return reply
	}
	return value
}

func TestLimits(t *testing.T) {
	eachCase(t, "limits", func(t *testing.T, f fields) {
		equal(t, LimitsIn(asReply(f["info"]).(wire.Map), f.text("group")), f.object("expect").limits())
	})
}

func TestFetchCount(t *testing.T) {
	eachCase(t, "fetch_count", func(t *testing.T, f fields) {
		equal(t, FetchCount(f.number("free"), f.number("ready"), f.number("ahead")), f.number("expect"))
	})
}

func TestRoom(t *testing.T) {
	eachCase(t, "room", func(t *testing.T, vector fields) {
		r := RoomWait{Lease: vector.duration("lease_ms")}
		checkCalls(t, vector, map[string]func(fields) any{
			"may_wait":     func(f fields) any { return r.MayWait(f.text("cause"), f.time("since_ms"), f.time("now_ms")) },
			"note_success": func(fields) any { r.NoteSuccess(); return nil },
		})
	})
}

func TestRateInterval(t *testing.T) {
	eachCase(t, "rate_interval", func(t *testing.T, f fields) {
		equal(t, int(RateIntervalIn(asReply(f["info"]).(wire.Map)).Milliseconds()), f.number("expect_ms"))
	})
}

// asFields leaves out what is false, as the vectors do.
func asFields(fetches []Fetch) (all []fields) {
	for _, it := range fetches {
		f := fields{"task": it.Task, "slots": it.Slots, "listens": it.Listens, "may_prefetch": it.MayPrefetch}
		maps.DeleteFunc(f, func(_ string, value any) bool { return value == false })
		all = append(all, f)
	}
	return all
}

func TestTurns(t *testing.T) {
	eachCase(t, "turns", func(t *testing.T, vector fields) {
		var limits []int
		for _, limit := range vector.list("task_limits") {
			limits = append(limits, int(limit.(float64)))
		}
		turns := NewTurns(vector.number("concurrency"), limits)
		checkCalls(t, vector, map[string]func(fields) any{
			"note_limits":  func(f fields) any { turns.NoteLimits(f.number("task"), *f.limits(), f.flag("has_rate")); return nil },
			"note_ready":   func(f fields) any { turns.NoteReady(f.number("task"), f.number("count")); return nil },
			"note_request": func(f fields) any { turns.NoteRequest(f.number("task"), f.time("now_ms")); return nil },
			"note_requeue": func(f fields) any { turns.NoteRequeue(f.number("task")); return nil },
			"note_start":   func(f fields) any { turns.NoteStart(f.number("task"), f.time("now_ms")); return nil },
			"fetches":      func(f fields) any { return asFields(turns.Fetches(f.time("now_ms"))) },
			"withdrawals":  func(f fields) any { return turns.Withdrawals(f.time("now_ms")) },
			"note_end": func(f fields) any {
				turns.NoteEnd(f.number("task"), f.time("begun_at_ms"), f.time("now_ms"))
				return nil
			},
			"note_reply": func(f fields) any {
				turns.NoteReply(f.number("task"), f["age_ms"] != nil, f.duration("age_ms"), f.time("now_ms"))
				return nil
			},
			"next_task": func(fields) any {
				if number, isFound := turns.NextTask(); isFound {
					return number
				}
				return ""
			},
			"check_at": func(fields) any {
				if turns.CheckAt.IsZero() {
					return ""
				}
				return turns.CheckAt.UnixMilli()
			},
		})
	})
}
