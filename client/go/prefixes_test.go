package quorate_test

import (
	"context"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"testing"
	"time"

	quorate "github.com/quorate/quorate/client/go"
	"github.com/quorate/quorate/client/go/quoratetest"
)

type values = map[string][]byte

// followUntil returns a function that reads views up to a state. It checks each one against the one before.
func followUntil(t *testing.T, q *quorate.Client, prefix string) func(want values) {
	next := pull(t, q.FollowPrefix(within(t, 2*patience), prefix))
	var known values
	return func(want values) {
		t.Helper()
		for !reflect.DeepEqual(known, want) {
			view := next()
			changed, deleted := maps.Clone(view.Values), []string(nil)
			for _, name := range slices.Sorted(maps.Keys(known)) {
				if value, exists := view.Values[name]; !exists {
					deleted = append(deleted, name)
				} else if string(value) == string(known[name]) {
					delete(changed, name)
				}
			}
			equal(t, view, quorate.PrefixView{Values: view.Values, Changed: changed, Deleted: deleted})
			equal(t, known == nil || len(changed)+len(deleted) > 0, true)
			known = view.Values
		}
	}
}

func TestGetPrefixReturnsTheKeysOfAllShards(t *testing.T) {
	t.Parallel()
	url := quoratetest.Start(t, "--shards=4")
	q := connect(t, url+"/2", nil)
	want := values{"c[?/": {}, "c[?/\xff": {0xff}, "c[?/\xfe": {0}, "c[?/{a}": []byte("tag"), "c[?/*x": []byte("star")}
	is(t, q.SetMany(ctx, want), nil)
	is(t, q.Set(ctx, "c[x/", []byte("other"), nil), nil)
	must(q.SetFields(ctx, "c[?/hash", want))
	equal(t, must(q.GetPrefix(ctx, "c[?/")), want)
	equal(t, len(must(q.GetPrefix(ctx, ""))), len(want)+1)
	equal(t, must(connect(t, url, nil).GetPrefix(ctx, "")), values{})
}

func TestAPatternIsNeitherAPrefixNorAKey(t *testing.T) {
	is(t, errOf(q.GetPrefix(ctx, "config/*")), quorate.ErrInvalid, `"config/"`)
	is(t, firstError(q.FollowPrefix(ctx, "config/*")), quorate.ErrInvalid, `"config/"`)
	is(t, firstError(q.Follow(ctx, "config/*")), quorate.ErrInvalid, `FollowPrefix(ctx, "config/")`)
	is(t, firstError(q.FollowHash(ctx, "config/*")), quorate.ErrInvalid, "FollowPrefix")
	is(t, firstError(q.Follow(ctx, "a*b")), nil)
}

func TestViewsHaveTheChangesAndStayAsTheyAre(t *testing.T) {
	q, direct, p := withProxy(t, nil)
	next := pull(t, q.FollowPrefix(within(t, patience), "c/"))
	empty := next()
	both := values{"c/\xff": []byte("1"), "c/\xfe": {}}
	is(t, direct.SetMany(ctx, both), nil)
	second := next()
	is(t, direct.SetMany(ctx, both), nil)
	must(direct.Expire(ctx, "c/\xfe", time.Hour))
	is(t, direct.Set(ctx, "other", nil, nil), nil)
	p.disconnect()
	var tx quorate.Tx
	tx.Delete("c/\xff")
	tx.Set("c/new", []byte("2"), nil)
	must(direct.Commit(ctx, &tx))
	third := next()
	equal(t, third, quorate.PrefixView{
		Values: values{"c/\xfe": {}, "c/new": []byte("2")}, Changed: values{"c/new": []byte("2")}, Deleted: []string{"c/\xff"},
	})
	clear(third.Values) // The maps belong to the program.
	must(direct.Expire(ctx, "c/new", time.Millisecond))
	equal(t, next(), quorate.PrefixView{Values: values{"c/\xfe": {}}, Changed: values{}, Deleted: []string{"c/new"}})
	must(direct.Do(ctx, "FLUSHDB"))
	equal(t, next().Deleted, []string{"c/\xfe"})
	equal(t, empty, quorate.PrefixView{Values: values{}, Changed: values{}})
	equal(t, second, quorate.PrefixView{Values: both, Changed: both})
}

func TestACancelledFollowerWithdrawsItsRequest(t *testing.T) {
	q, _, p := withProxy(t, nil)
	stop := background(t, func(ctx context.Context) (err error) {
		for _, err = range q.FollowPrefix(ctx, "c/") {
		}
		return err
	})
	eventually(t, func() bool { return p.requests.count("AFTER") == 1 })
	is(t, stop(), context.Canceled)
	eventually(t, func() bool { return p.requests.count("CANCEL") == 1 })
	equal(t, p.requests.count("GETPREFIX"), 2)
}

func TestAPrefixThatGrowsTooLargeEndsItsFollower(t *testing.T) {
	q := client(t)
	var last error
	count := 0
	for _, last = range q.FollowPrefix(within(t, patience), "c/") {
		if count++; last == nil {
			is(t, q.Set(ctx, fmt.Sprint("c/", count), make([]byte, 6<<20), nil), nil)
			equal(t, count <= 3, true)
		}
	}
	is(t, last, quorate.ErrTooLarge)
	is(t, errOf(q.GetPrefix(ctx, "c/")), quorate.ErrTooLarge)
}

func TestAFollowerNeedsTheRightToItsWholePrefix(t *testing.T) {
	t.Parallel()
	node, url, trusting := startSecureNode(t)
	ops := connect(t, url, trusting)
	must(ops.Do(ctx, "ACL", "SETUSER", "shop", "on", ">a-long-password-too", "~shop:*", "+@read"))
	shop := connect(t, "quorates://shop:a-long-password-too@"+node, trusting)
	until := followUntil(t, shop, "shop:")
	until(values{})
	is(t, ops.SetMany(ctx, values{"shop:a": []byte("1"), "shopping": []byte("secret")}), nil)
	until(values{"shop:a": []byte("1")})
	for _, prefix := range []string{"", "shop", "bank:"} {
		is(t, errOf(shop.GetPrefix(ctx, prefix)), quorate.ErrAuth)
		is(t, firstError(shop.FollowPrefix(ctx, prefix)), quorate.ErrAuth)
	}
}

func TestAFollowerAndARateLimitOutlastTheKillOfTheLeader(t *testing.T) {
	cluster := startCluster(t, "--shards=4")
	q := must(quorate.New(cluster.url, nil))
	defer q.Close()
	want := values{}
	change := func(round int) {
		for i := range 20 {
			name := fmt.Sprint("config/", (7*i+11*round)%40)
			if want[name] = fmt.Append(nil, round); i%4 == 0 {
				delete(want, name)
				must(q.Delete(ctx, name))
			} else {
				is(t, q.Set(ctx, name, want[name], nil), nil)
			}
		}
	}
	change(0)
	// One follower is in a waiting read during the kill, and the other is between two reads.
	waiting, paused := followUntil(t, q, "config/"), followUntil(t, q, "config/")
	waiting(want)
	paused(want)
	ended := make(chan struct{})
	var leader int64
	eventually(t, func() bool { leader = leaderOf(q); return leader != 0 })
	go func() {
		defer close(ended)
		var remaining []int
		for i := range 40 {
			if i == 20 {
				go cluster.nodes[leader].Process.Kill()
			}
			remaining = append(remaining, must(q.RateLimit(ctx, "limit", 40, 30*day, nil)).Remaining+i)
		}
		if !slices.Equal(slices.Compact(remaining), []int{39}) {
			t.Errorf("a call has not counted once: %v", remaining)
		}
		eventually(t, func() bool { return leaderOf(q) != leader })
		must(q.Do(ctx, "FLUSHDB"))
		must(0, q.Set(ctx, "config/flushed", nil, nil))
	}()
	want = values{"config/flushed": {}}
	waiting(want)
	<-ended
	for round := range 3 {
		change(round + 1)
		waiting(want)
	}
	paused(want)
	equal(t, must(q.GetPrefix(ctx, "config/")), want)
}
