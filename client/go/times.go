package quorate

// Durations and times between the program and the wire.

import (
	"cmp"
	"math"
	"time"
)

// bareNumbers are the usual counts of seconds and milliseconds. Go reads each as nanoseconds if it has no unit.
// A computed duration, as from time.Until, can have any value, so the list has only round numbers.
var bareNumbers = []struct{ step, max time.Duration }{
	{1, 100},
	{10, 1000},
	{100, 10_000},
	{3600, 7 * 86_400},            // Hours, in seconds.
	{86_400, 400 * 86_400},        // Days, in seconds.
	{5000, 120_000},               // Seconds, in milliseconds.
	{60_000, 15 * 60_000},         // Minutes, in milliseconds.
	{600_000, 2 * 3_600_000},      // Tens of minutes, in milliseconds.
	{3_600_000, 3 * 86_400_000},   // Hours, in milliseconds.
	{86_400_000, 31 * 86_400_000}, // Days, in milliseconds.
}

// checkUnit refuses a duration that was written without a unit. It accepts 1 ns, because
// max(time.Until(deadline), 1) is how a program avoids the special meaning of 0.
func checkUnit(name string, d time.Duration) error {
	if d <= 1 || d%time.Millisecond == 0 {
		return nil
	}
	for _, numbers := range bareNumbers {
		if d <= numbers.max && d%numbers.step == 0 {
			return lacksUnit(name, d)
		}
	}
	return nil
}

// checkSetting is like checkUnit, for a duration that cannot work below 1 ms. It accepts 0, which selects the default.
func checkSetting(name string, d time.Duration) error {
	switch {
	case d < 0:
		return invalid("%s is negative; give a time such as 30*time.Second", name)
	case d > 0 && d < time.Millisecond:
		return lacksUnit(name, d)
	}
	return checkUnit(name, d)
}

func lacksUnit(name string, d time.Duration) error {
	return invalid("%s is %v, because a time.Duration counts nanoseconds; write its unit, as in %d*time.Second or %[3]d*time.Millisecond",
		name, d, int64(d))
}

// checkTime refuses a time that was made from a number in the wrong unit, as by time.UnixMilli(seconds).
// It accepts the first second of 1970 and all before, which stand for "long ago".
func checkTime(name string, at time.Time) error {
	if at.After(time.Unix(1, 0)) && at.Before(time.UnixMilli(earliestUnixMs)) {
		return invalid("%s is in %d; use time.Unix for a number of seconds, and time.UnixMilli for milliseconds", name, at.UTC().Year())
	}
	return nil
}

// earliestUnixMs is in 1973. A lower number is more likely a count of seconds.
const earliestUnixMs = 100_000_000_000

// unixMsFrom returns the first whole millisecond that is not before a time, and not before earliestUnixMs.
func unixMsFrom(at time.Time) string {
	return decimal(max(at.Add(time.Millisecond-1).UnixMilli(), earliestUnixMs))
}

// millis rounds away from 0, which often means "never" or "at once".
func millis(d time.Duration) string {
	return decimal(d.Milliseconds() + int64(cmp.Compare(d%time.Millisecond, 0)))
}

func fromMillis(ms int64) time.Duration {
	return time.Duration(min(ms, math.MaxInt64/int64(time.Millisecond))) * time.Millisecond
}
