package jsonvalue

import (
	"bytes"
	"encoding/json"
	"math"
	"reflect"
	"strconv"
)

// Fields that JSON leaves out may form a cycle, so a copy ends at this depth.
const copyDepthMax = 1000

func marshal(value any) ([]byte, error) {
	var buffer bytes.Buffer
	encoder := json.NewEncoder(&buffer)
	encoder.SetEscapeHTML(false)
	err := encoder.Encode(value)
	return bytes.TrimSpace(buffer.Bytes()), err
}

// Encode is like json.Marshal, but leaves the signs of HTML alone, and gives a large float an
// exponent. encoding/json writes 1e20 with 21 digits, which an exact reader takes for an integer.
func Encode(value any) ([]byte, error) {
	text, err := marshal(value)
	if err != nil || !hasManyDigits(text) {
		return text, err
	}
	// The large floats are the numbers that differ in the JSON of this copy.
	shrunk := value
	shrinkLargeFloats(reflect.ValueOf(&shrunk).Elem(), 0)
	other, err := marshal(shrunk)
	if err != nil {
		return nil, err
	}
	var others []string
	replaceNumbers(other, func(number string) string {
		others = append(others, number)
		return ""
	})
	return replaceNumbers(text, func(number string) string {
		isFloat := len(others) > 0 && others[0] == "1" && isLarge(json.Number(number))
		others = others[min(1, len(others)):]
		if !isFloat {
			return number
		}
		float, _ := strconv.ParseFloat(number, 64)
		return strconv.FormatFloat(float, 'e', -1, 64)
	}), nil
}

// shrinkLargeFloats sets each large float to 1. It first copies all that the value refers to.
func shrinkLargeFloats(value reflect.Value, depth int) {
	if depth > copyDepthMax || value.IsZero() || hasOwnForm(value.Type()) {
		return
	}
	shrunk := func(original reflect.Value) reflect.Value {
		duplicate := reflect.New(original.Type()).Elem()
		duplicate.Set(original)
		shrinkLargeFloats(duplicate, depth+1)
		return duplicate
	}
	switch kind := value.Kind(); {
	case kind == reflect.Struct:
		for i := range value.NumField() {
			if field := value.Type().Field(i); (field.IsExported() || field.Anonymous) && field.Tag.Get("json") != "-" {
				shrinkLargeFloats(value.Field(i), depth+1)
			}
		}
	case !value.CanSet(), value.Type() == bytesType:
	case value.CanFloat() && math.Abs(value.Float()) >= largeInteger:
		value.SetFloat(1)
	case kind == reflect.Interface:
		value.Set(shrunk(value.Elem()))
	case kind == reflect.Pointer:
		value.Set(shrunk(value.Elem()).Addr())
	case kind == reflect.Slice, kind == reflect.Array:
		if kind == reflect.Slice {
			value.Set(reflect.AppendSlice(reflect.Zero(value.Type()), value))
		}
		for i := range value.Len() {
			shrinkLargeFloats(value.Index(i), depth+1)
		}
	case kind == reflect.Map:
		duplicate := reflect.MakeMapWithSize(value.Type(), value.Len())
		for entry := value.MapRange(); entry.Next(); {
			duplicate.SetMapIndex(entry.Key(), shrunk(entry.Value()))
		}
		value.Set(duplicate)
	}
}
