package quorate

// Bodies, results, signals and the values of steps. docs/coding/writing-a-library.md has their format.

import (
	"bytes"
	"fmt"
	"reflect"

	"github.com/quorate/quorate/client/go/internal/jsonvalue"
)

// A use says what a value is for.
type use string

const (
	asBody     use = "the body"
	asResult   use = "the result"
	asProgress use = "the progress"
	asSignal   use = "the value of the signal"
	asMessage  use = "the message"
	asStep     use = "the value of the step"
)

// subject names a value in a warning or an error.
type subject struct {
	use  use
	name string // Of a step or a signal.
}

func (s subject) String() string {
	if s.name == "" {
		return string(s.use)
	}
	return fmt.Sprintf("%s %q", s.use, s.name)
}

// A codec encodes and decodes values. Those of a task are always exact, and always JSON.
type codec struct {
	client *Client
	isTask bool
}

func (c codec) isExact() bool { return c.isTask || c.client.options.ExactValues }

// judge refuses a value that would not come back equal, or warns once of each such fault.
func (c codec) judge(what subject, loss *jsonvalue.Loss) error {
	if loss == nil {
		return nil
	}
	if c.isExact() {
		return invalid("%v would not come back equal: %v", what, loss)
	}
	if _, isKnown := c.client.warnedOfValues.LoadOrStore([2]string{string(what.use), loss.Fault}, nil); !isKnown {
		const text = "quorate: %v will not come back equal: %v. With Options.ExactValues, such a value is refused"
		c.client.log().Warn(fmt.Sprintf(text, what, loss))
	}
	return nil
}

// checkType runs before the function that makes a value. It refuses a type of which no value can be
// stored. It warns once if some values would be refused, which makes a dead letter after the effect.
func checkType[T any](c codec, what subject) error {
	flaw := jsonvalue.FindFlaw(reflect.TypeFor[T]())
	switch {
	case flaw == nil:
	case flaw.AffectsAllValues:
		return invalid("%v", flaw)
	case c.isExact():
		if _, isKnown := c.client.warnedOfValues.LoadOrStore(flaw, nil); !isKnown {
			c.client.log().Warn(fmt.Sprintf("quorate: %v may make its job a dead letter: %v", what, flaw))
		}
	}
	return nil
}

// toJSON takes the value itself, or a pointer to it. Only through a pointer, methods with a pointer
// as their receiver are found.
func toJSON(value any, isExact bool) (string, *jsonvalue.Loss, error) {
	text, err := jsonvalue.Encode(value, isExact)
	if err != nil {
		return "", nil, invalid("%w", err)
	}
	return string(text), jsonvalue.FindLoss(reflect.Indirect(reflect.ValueOf(value)), text, isExact), nil
}

func (c codec) encodeJSON(what subject, value any) (string, error) {
	text, loss, err := toJSON(value, c.isExact())
	if err != nil {
		return "", err
	}
	return text, c.judge(what, loss)
}

func isRaw[T any](c codec) bool {
	_, ok := any((*T)(nil)).(*[]byte)
	return ok && !c.isTask
}

func encodeBody[T any](c codec, what subject, body T) (string, error) {
	if raw, ok := any(&body).(*[]byte); ok && !c.isTask {
		return string(*raw), nil
	}
	return c.encodeJSON(what, &body)
}

func decodeBody[T any](c codec, stored []byte, body *T) error {
	if raw, ok := any(body).(*[]byte); ok && !c.isTask {
		*raw = stored
		return nil
	}
	return jsonvalue.Decode(stored, body, c.isExact())
}

func encodeResult[R any](c codec, what subject, result R) (string, error) {
	text, err := encodeBody(c, what, result)
	if isRaw[R](c) {
		return "bytes:" + text, err
	}
	return "json:" + text, err
}

func decodeResult[R any](c codec, stored []byte) (result R, err error) {
	kind, rest, _ := bytes.Cut(stored, []byte(":"))
	if raw, ok := any(rest).(R); ok && string(kind) == "bytes" {
		return raw, nil
	}
	if string(kind) != "json" {
		return result, invalid("cannot read a result of the kind %.20q as %T", kind, result)
	}
	if err := decodeBody(c, rest, &result); err != nil {
		return result, invalid("cannot read the result as %T: %w", result, err)
	}
	return result, nil
}

// A signalValue is encoded in both ways, because a transaction does not know which client will
// commit it.
type signalValue struct {
	name            string
	stored, exactly string
	loss, exactLoss *jsonvalue.Loss
}

func encodeSignal(name string, value any) (s signalValue, err error) {
	if raw, ok := value.([]byte); ok {
		stored := "bytes:" + string(raw)
		return signalValue{name: name, stored: stored, exactly: stored}, nil
	}
	if s.stored, s.loss, err = toJSON(value, false); err != nil {
		return s, err
	}
	s.exactly, s.exactLoss, err = toJSON(value, true)
	s.name, s.stored, s.exactly = name, "json:"+s.stored, "json:"+s.exactly
	return s, err
}

func (s signalValue) storedBy(c codec) (string, error) {
	if c.isExact() {
		return s.exactly, c.judge(subject{asSignal, s.name}, s.exactLoss)
	}
	return s.stored, c.judge(subject{asSignal, s.name}, s.loss)
}
