// Package jsonvalue writes and reads JSON without changing its numbers, and finds the values that
// JSON would change.
package jsonvalue

import (
	"bytes"
	"encoding/json"
	"encoding/json/jsontext"
	"errors"
	"math"
	"reflect"
	"strconv"
	"strings"
	"unicode/utf8"
)

const (
	// A float64 holds each integer with up to this many digits.
	exactDigitsMax = 15
	// From here on, several integers have the same float64.
	largeInteger = 1 << 53
)

var errNoUnicode = errors.New("a string is not valid UTF-8, or has half of a surrogate pair; " +
	"correct the sender, or read it as a json.RawMessage")

// Decode is like json.Unmarshal, with three differences. An integer type also accepts a number such as
// 3.0. An `any` gets a json.Number for each large integer:
// otherwise a job could commit under another id than its publisher has sent.
// All other numbers stay float64, because programs assert this type.
// And a string that is no Unicode is an error, where json.Unmarshal would put U+FFFD into it.
func Decode(text []byte, into any) error {
	if err := decodeNumbers(text, into); err != nil || isUnicode(text) {
		return err
	}
	// The string does no harm in a json.RawMessage, or in a field that the type lacks.
	if again, err := json.Marshal(into); err != nil || bytes.Contains(again, []byte(string(utf8.RuneError))) {
		return errNoUnicode
	}
	return nil
}

// isUnicode takes valid JSON.
func isUnicode(text []byte) bool {
	if bytes.Contains(text, []byte(`\u`)) {
		return jsontext.Value(text).IsValid(jsontext.AllowDuplicateNames(true))
	}
	return utf8.Valid(text)
}

func decodeNumbers(text []byte, into any) error {
	err := json.Unmarshal(text, into)
	if err == nil && !hasManyDigits(text) {
		return nil
	}
	target := reflect.ValueOf(into)
	if err != nil && (target.Kind() != reflect.Pointer || target.IsNil() || !json.Valid(text)) {
		return err
	}
	decoded := target.Elem()
	// An integer with more than 308 digits is an error for a float64, but not for a json.Number.
	if (err == nil || !hasInfiniteFloat(text)) && !decodesItself(decoded.Type()) {
		exact, decoder := reflect.New(decoded.Type()), json.NewDecoder(bytes.NewReader(text))
		decoder.UseNumber()
		if err = decoder.Decode(exact.Interface()); err == nil {
			restoreIntegers(decoded, exact.Elem())
		}
	}
	if err == nil {
		return nil
	}
	rewritten := replaceNumbers(text, plainInteger)
	if bytes.Equal(rewritten, text) {
		return err
	}
	decoded.SetZero()
	return decodeNumbers(rewritten, into)
}

// replaceNumbers takes valid JSON. The function gets each number without its sign.
func replaceNumbers(text []byte, replace func(string) string) []byte {
	rewritten := make([]byte, 0, len(text))
	for start := 0; start < len(text); {
		end := start + 1
		switch first := text[start]; {
		case first == '"':
			for ; text[end] != '"'; end++ {
				if text[end] == '\\' {
					end++
				}
			}
			end++
			rewritten = append(rewritten, text[start:end]...)
		case '0' <= first && first <= '9':
			for end < len(text) && strings.IndexByte("0123456789.eE+-", text[end]) >= 0 {
				end++
			}
			rewritten = append(rewritten, replace(string(text[start:end]))...)
		default:
			rewritten = append(rewritten, first)
		}
		start = end
	}
	return rewritten
}

// plainInteger writes a whole number of up to 64 bits without a fraction and an exponent.
func plainInteger(number string) string {
	mantissa, power, hasPower := strings.Cut(strings.ToLower(number), "e")
	whole, fraction, _ := strings.Cut(mantissa, ".")
	digits := strings.TrimRight(whole+fraction, "0")
	zeros := len(whole) - len(digits)
	if digits = strings.TrimLeft(digits, "0"); digits == "" {
		return "0"
	}
	if hasPower {
		exponent, err := strconv.ParseInt(power, 10, 16)
		if err != nil {
			return number
		}
		zeros += int(exponent)
	}
	if zeros < 0 || len(digits)+zeros > len("18446744073709551615") {
		return number
	}
	digits += strings.Repeat("0", zeros)
	// The sender of 1.2345678901234568e18 has a float, whose last digits are not zeros.
	if hasPower && changesAsFloat(json.Number(digits)) {
		return number
	}
	return digits
}

func hasManyDigits(text []byte) bool {
	// Each run that is long enough includes one of the bytes at which this loop stops.
	for at := exactDigitsMax; at < len(text); at += exactDigitsMax + 1 {
		start, end := at, at
		for end < len(text) && isDigit(text[end]) && end-start <= exactDigitsMax {
			end++
		}
		for start > 0 && isDigit(text[start-1]) && end-start <= exactDigitsMax {
			start--
		}
		if end-start > exactDigitsMax {
			return true
		}
	}
	return false
}

func isDigit(b byte) bool { return '0' <= b && b <= '9' }

func hasInfiniteFloat(text []byte) (isFound bool) {
	replaceNumbers(text, func(number string) string {
		float, _ := strconv.ParseFloat(number, 64)
		isFound = isFound || math.IsInf(float, 0) && strings.ContainsAny(number, ".eE")
		return ""
	})
	return isFound
}

func decodesItself(t reflect.Type) bool {
	return reflect.PointerTo(t).Implements(reflect.TypeFor[json.Unmarshaler]())
}

// restoreIntegers copies the large integers from exact, which has the same JSON with each number as
// a json.Number.
func restoreIntegers(decoded, exact reflect.Value) {
	if !decoded.IsValid() || !exact.IsValid() || decoded.Type() != exact.Type() || decodesItself(exact.Type()) {
		return
	}
	switch exact.Kind() {
	case reflect.Interface:
		if !decoded.CanSet() {
			return
		}
		if number, ok := exact.Interface().(json.Number); ok && isLarge(number) {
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

func isLarge(number json.Number) bool {
	float, _ := number.Float64()
	return !strings.ContainsAny(number.String(), ".eE") && math.Abs(float) >= largeInteger
}
