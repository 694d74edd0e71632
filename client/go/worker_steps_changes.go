package quorate

// A handler may have changed since the delivery that stored its entries. No work may then run twice,
// and no result may go to another call.

import (
	"slices"
	"strconv"
	"strings"

	"github.com/quorate/quorate/client/go/internal/rules"
)

// checkUnchanged fails the delivery if a step has become a child, or a child a step.
func (s *stepCalls) checkUnchanged(kind rules.CallKind, names []string) error {
	const advice = "so its work would run twice; keep the old call until the jobs that have made it have ended"
	for _, name := range names {
		isStep, isChild := s.store.has(rules.Step, name), s.store.has(rules.Spawn, name)
		if kind == rules.Spawn && isStep && !isChild {
			return s.guard.fail("the child %q was a step in an earlier delivery, %s", name, advice)
		}
		if kind == rules.Step && isChild {
			return s.guard.fail("the step %q was a child in an earlier delivery, %s", name, advice)
		}
	}
	return nil
}

// nameChildren returns a name for each body of a SpawnMany.
func (s *stepCalls) nameChildren(name string, count int, encode func(at int) (string, error)) ([]string, error) {
	prefix := name + " "
	names := make([]string, count)
	for at := range names {
		names[at] = prefix + decimal(at)
	}
	if s.job.lease.row.Int("steps") == 0 || slices.ContainsFunc(names, s.isClaimed) {
		return names, nil
	}
	children, reserved := map[int]uint32{}, map[int]bool{}
	for _, entry := range s.store.all() {
		text, hasPrefix := strings.CutPrefix(entry.Name, prefix)
		if !hasPrefix {
			continue
		}
		number, err := strconv.Atoi(text)
		switch {
		case err != nil, number < 0, decimal(number) != text:
		case entry.Kind != "child", s.isClaimed(entry.Name):
			reserved[number] = number >= count
		case !entry.hasCRC:
			return names, nil
		default:
			children[number] = entry.bodyCRC
		}
	}
	if len(children) == 0 {
		return names, nil
	}
	bodies := make([]string, count)
	for at := range bodies {
		bodies[at], _ = encode(at) // If the body needs a new child, its spawn reports the error.
	}
	numbers, isClear := rules.MatchChildren(bodies, children, reserved)
	if !isClear {
		return nil, s.guard.fail("the bodies of %q differ from those of an earlier delivery, so a result could go to the wrong one; "+
			"compute the list in a step", name)
	}
	for at, number := range numbers {
		names[at] = prefix + decimal(number)
	}
	return names, nil
}

func (s *stepCalls) isClaimed(name string) (isClaimed bool) {
	s.guard.withOverlap(func(o *rules.Overlap) { isClaimed = o.IsClaimed(name) })
	return isClaimed
}
