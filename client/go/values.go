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

// A codec encodes and decodes values. Those of a task are always JSON.
type codec struct{ isTask bool }

// checkType runs before the function that makes a value. It refuses a type of which no value can be
// stored. It warns once if some values would be refused, which makes a dead letter after the effect.
func checkType[T any](client *Client, what subject) error {
	flaw := jsonvalue.FindFlaw(reflect.TypeFor[T]())
	if flaw == nil {
		return nil
	}
	if flaw.AffectsAllValues {
		return invalid("%v", flaw)
	}
	if _, isKnown := client.warnedOfTypes.LoadOrStore(flaw, nil); !isKnown {
		client.log().Warn(fmt.Sprintf("quorate: %v may make its job a dead letter: %v", what, flaw))
	}
	return nil
}

// encodeJSON takes the value itself, or a pointer to it. Only through a pointer, methods with a pointer
// as their receiver are found.
func encodeJSON(what subject, value any) (string, error) {
	text, err := jsonvalue.Encode(value)
	if err != nil {
		return "", invalid("%w", err)
	}
	if loss := jsonvalue.FindLoss(reflect.Indirect(reflect.ValueOf(value)), text); loss != nil {
		return "", invalid("%v would not come back equal: %v", what, loss)
	}
	return string(text), nil
}

func isRaw[T any](c codec) bool {
	_, ok := any((*T)(nil)).(*[]byte)
	return ok && !c.isTask
}

func encodeBody[T any](c codec, what subject, body T) (string, error) {
	if raw, ok := any(&body).(*[]byte); ok && !c.isTask {
		return string(*raw), nil
	}
	return encodeJSON(what, &body)
}

func decodeBody[T any](c codec, stored []byte, body *T) error {
	if raw, ok := any(body).(*[]byte); ok && !c.isTask {
		*raw = stored
		return nil
	}
	return jsonvalue.Decode(stored, body)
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

func encodeSignal(name string, value any) (string, error) {
	if raw, ok := value.([]byte); ok {
		return "bytes:" + string(raw), nil
	}
	text, err := encodeJSON(subject{asSignal, name}, value)
	return "json:" + text, err
}
