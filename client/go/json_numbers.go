package quorate

// json.Unmarshal stores each number in an `any` as a float64, which changes large integers. A job
// would then commit under another id than its publisher has sent.

import (
	"bytes"
	"encoding/json"
	"reflect"
	"strconv"
	"strings"
)

// A float64 holds each integer with up to this many digits.
const exactDigitsMax = 15

// fromJSON is like json.Unmarshal, but an `any` gets a json.Number for an integer that a float64
// would change. All other numbers stay float64, because programs assert this type.
func fromJSON(text []byte, into any) error {
	if err := json.Unmarshal(text, into); err != nil || !hasManyDigits(text) {
		return err
	}
	decoded := reflect.ValueOf(into).Elem()
	if decodesItself(decoded.Type()) {
		return nil
	}
	exact, decoder := reflect.New(decoded.Type()), json.NewDecoder(bytes.NewReader(text))
	decoder.UseNumber()
	if err := decoder.Decode(exact.Interface()); err != nil {
		return err
	}
	restoreIntegers(decoded, exact.Elem())
	return nil
}

func hasManyDigits(text []byte) bool {
	digits := 0
	for _, b := range text {
		if digits++; b < '0' || b > '9' {
			digits = 0
		} else if digits > exactDigitsMax {
			return true
		}
	}
	return false
}

func decodesItself(t reflect.Type) bool {
	return reflect.PointerTo(t).Implements(reflect.TypeFor[json.Unmarshaler]())
}

// restoreIntegers copies the integers that have changed from exact, which has the same JSON with
// each number as a json.Number.
func restoreIntegers(decoded, exact reflect.Value) {
	if !decoded.IsValid() || !exact.IsValid() || decoded.Type() != exact.Type() || decodesItself(exact.Type()) {
		return
	}
	switch exact.Kind() {
	case reflect.Interface:
		if !decoded.CanSet() {
			return
		}
		if number, ok := exact.Interface().(json.Number); ok && changesAsFloat(number) {
			decoded.Set(exact)
		} else {
			restoreIntegers(decoded.Elem(), exact.Elem())
		}
	case reflect.Pointer:
		restoreIntegers(decoded.Elem(), exact.Elem())
	case reflect.Slice, reflect.Array:
		for i := range min(decoded.Len(), exact.Len()) {
			restoreIntegers(decoded.Index(i), exact.Index(i))
		}
	case reflect.Struct:
		for i := range exact.NumField() {
			if field := exact.Type().Field(i); field.IsExported() || field.Anonymous {
				restoreIntegers(decoded.Field(i), exact.Field(i))
			}
		}
	case reflect.Map:
		for entry := exact.MapRange(); decoded.CanInterface() && entry.Next(); {
			if stored := decoded.MapIndex(entry.Key()); stored.IsValid() {
				// The value of a map cannot be changed in place.
				value := reflect.New(stored.Type()).Elem()
				value.Set(stored)
				restoreIntegers(value, entry.Value())
				decoded.SetMapIndex(entry.Key(), value)
			}
		}
	}
}

// changesAsFloat reports an integer whose float64 has another value, or is written with other
// digits.
func changesAsFloat(number json.Number) bool {
	digits := number.String()
	float, _ := number.Float64()
	return !strings.ContainsAny(digits, ".eE") &&
		(strconv.FormatFloat(float, 'f', 0, 64) != digits || strconv.FormatFloat(float, 'f', -1, 64) != digits)
}
