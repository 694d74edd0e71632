package rules

import (
	"hash/crc32"
	"maps"
	"slices"
)

// BodyCRC is what the entry of a child has of its body.
func BodyCRC(body string) uint32 { return crc32.ChecksumIEEE([]byte(body)) }

// MatchChildren returns the number of a child for each body of a repeated SpawnMany. It takes the CRCs of the
// existing children by number, and the numbers that other calls use. It returns false if it cannot tell
// which child belongs to a body.
func MatchChildren(bodies []string, children map[int]uint32, reserved map[int]bool) (numbers []int, isClear bool) {
	numbers = make([]int, len(bodies))
	crcs := make([]uint32, len(bodies))
	bodyOf, hasCollision := map[uint32]string{}, false
	left := maps.Clone(children)
	var moved []int
	for at, body := range bodies {
		numbers[at], crcs[at] = at, BodyCRC(body)
		if other, isKnown := bodyOf[crcs[at]]; isKnown && other != body {
			hasCollision = true
		}
		bodyOf[crcs[at]] = body
		if crc, exists := left[at]; exists && crc == crcs[at] {
			delete(left, at)
		} else {
			moved = append(moved, at)
		}
	}
	withCRC := map[uint32][]int{}
	for _, number := range slices.Sorted(maps.Keys(left)) {
		withCRC[left[number]] = append(withCRC[left[number]], number)
	}
	var added []int
	for _, at := range moved {
		if same := withCRC[crcs[at]]; len(same) > 0 {
			numbers[at], withCRC[crcs[at]] = same[0], same[1:]
			delete(left, same[0])
		} else {
			added = append(added, at)
		}
	}
	if len(added) == len(bodies) { // As with a timestamp in each body.
		return numbers, true
	}
	if len(added) > 0 && len(left) > 0 || hasCollision && len(added) < len(moved) {
		return nil, false
	}
	for next := 0; len(added) > 0; next++ {
		if _, exists := children[next]; !exists && !reserved[next] {
			numbers[added[0]], added = next, added[1:]
		}
	}
	return numbers, true
}
