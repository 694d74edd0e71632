package rules

import (
	"strings"
	"testing"
)

func TestMatchChildren(t *testing.T) {
	// "-" is a child that a crash has left out. The CRCs of "plumless" and "buckeroo" are equal.
	for _, it := range []struct {
		children, bodies string
		want             []int
	}{
		{"a b c", "a b c", []int{0, 1, 2}},
		{"a b a c", "c a a b", []int{3, 0, 2, 1}},
		{"a - c -", "a b c d", []int{0, 1, 2, 3}},
		{"a - c", "c d a b", []int{2, 1, 0, 3}},
		{"a b c", "c", []int{2}},
		{"a b c", "x y z", []int{0, 1, 2}},
		{"a b c", "c x a", nil},
		{"plumless buckeroo a", "plumless buckeroo a", []int{0, 1, 2}},
		{"plumless buckeroo a", "a buckeroo plumless", nil},
	} {
		children := map[int]uint32{}
		for number, body := range strings.Fields(it.children) {
			if body != "-" {
				children[number] = BodyCRC(body)
			}
		}
		numbers, isClear := MatchChildren(strings.Fields(it.bodies), children, nil)
		equal(t, []any{it.bodies, numbers, isClear}, []any{it.bodies, it.want, it.want != nil})
	}
}
