package quorate

import (
	"testing"
	"time"
)

func TestTheBrakeDelaysOnlyACrowdAndOnlyForALimitedTime(t *testing.T) {
	var b brake
	var atOnce, inFirstSecond int
	var longest time.Duration
	now := time.Now()
	for range 50_000 {
		delay := b.nextDelay(now)
		if longest = max(longest, delay); delay == 0 {
			atOnce++
		} else if delay < time.Second {
			inFirstSecond++
		}
	}
	if atOnce != 64 || inFirstSecond < 2400 || inFirstSecond > 5200 || longest > 3025*time.Millisecond {
		t.Errorf("%d requests at once, %d in the first second, the last after %v", atOnce, inFirstSecond, longest)
	}
	if delay := b.nextDelay(now.Add(4 * time.Second)); delay != 0 {
		t.Errorf("a request after the crowd waits %v", delay)
	}
}
