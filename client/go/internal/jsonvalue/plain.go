package jsonvalue

// Decoding costs several times as much as encoding. So the usual values, which are known to come back
// equal, are not decoded for the comparison.

import (
	"cmp"
	"encoding"
	"encoding/json"
	"math"
	"reflect"
	"regexp"
	"slices"
	"sync"
	"time"
	"unicode/utf8"
)

var (
	bytesType  = reflect.TypeFor[[]byte]()
	numberType = reflect.TypeFor[json.Number]()
	rawType    = reflect.TypeFor[json.RawMessage]()
	timeType   = reflect.TypeFor[time.Time]()
)

// isPlain returns true only for a value that comes back equal. The value must have been encoded, so
// that it has no cycle.
func isPlain(value reflect.Value, isInAny bool) bool {
	t := value.Type()
	if t == timeType && !isInAny {
		_, offsetSeconds := value.Interface().(time.Time).Zone()
		return offsetSeconds%60 == 0
	}
	// A predeclared type has no methods, and looking it up would be most of the work.
	if t != predeclared[t.Kind()] && t.Kind() != reflect.Struct && !formOf(t).isPlain {
		return false
	}
	switch t.Kind() {
	case reflect.Float32, reflect.Float64:
		return !isInAny || math.Abs(value.Float()) < largeInteger
	case reflect.String:
		return utf8.ValidString(value.String())
	case reflect.Interface:
		return value.IsNil() || t.NumMethod() == 0 && isPlain(value.Elem(), true)
	case reflect.Pointer:
		// A pointer to nil comes back as nil.
		isNullable := slices.Contains(nullableKinds, t.Elem().Kind())
		return value.IsNil() || !isNullable && isPlain(value.Elem(), isInAny)
	case reflect.Slice, reflect.Array:
		if t.Elem().Kind() == reflect.Uint8 {
			return !isInAny && formOf(t.Elem()).isPlain
		}
		for i := range value.Len() {
			if !isPlain(value.Index(i), isInAny) {
				return false
			}
		}
		return true
	case reflect.Map:
		for entry := value.MapRange(); entry.Next(); {
			key := entry.Key()
			if isInAny && key.Kind() != reflect.String || !formOf(key.Type()).isPlain ||
				!isPlain(key, false) || !isPlain(entry.Value(), isInAny) {
				return false
			}
		}
		return true
	case reflect.Struct:
		form := formOf(t)
		return form.isPlain && !isInAny &&
			!slices.ContainsFunc(form.fields, func(i int) bool { return !isPlain(value.Field(i), false) })
	}
	return t.Kind() == reflect.Bool || value.CanInt() || value.CanUint()
}

var predeclared = [reflect.UnsafePointer + 1]reflect.Type{
	reflect.Bool: reflect.TypeFor[bool](), reflect.Int: reflect.TypeFor[int](), reflect.Int64: reflect.TypeFor[int64](),
	reflect.Float64: reflect.TypeFor[float64](), reflect.String: reflect.TypeFor[string](),
}

var nullableKinds = []reflect.Kind{reflect.Pointer, reflect.Interface, reflect.Slice, reflect.Map}

// form is what all values of a type have in common.
type form struct {
	isPlain bool
	fields  []int // Those of a struct that are encoded.
}

var forms sync.Map // From reflect.Type to *form.

func formOf(t reflect.Type) *form {
	if known, ok := forms.Load(t); ok {
		return known.(*form)
	}
	f := &form{isPlain: t != numberType && !hasOwnForm(t)}
	if f.isPlain && t.Kind() == reflect.Struct {
		f.fields, f.isPlain = plainFields(t)
	}
	forms.Store(t, f)
	return f
}

var plainTag = regexp.MustCompile(`^(\w[\w-]*)?(,omitempty)?$`)

func plainFields(t reflect.Type) (fields []int, arePlain bool) {
	names := map[string]bool{}
	for i := range t.NumField() {
		field := t.Field(i)
		if field.Tag.Get("json") == "-" {
			continue
		}
		tag := plainTag.FindStringSubmatch(field.Tag.Get("json"))
		if tag == nil || !field.IsExported() || field.Anonymous {
			return nil, false
		}
		name := cmp.Or(tag[1], field.Name)
		if names[name] {
			return nil, false
		}
		names[name] = true
		fields = append(fields, i)
	}
	return fields, true
}

var methodsForJSON = []reflect.Type{
	reflect.TypeFor[json.Marshaler](), reflect.TypeFor[json.Unmarshaler](),
	reflect.TypeFor[encoding.TextMarshaler](), reflect.TypeFor[encoding.TextUnmarshaler](),
}

func hasOwnForm(t reflect.Type) bool {
	return slices.ContainsFunc(methodsForJSON, reflect.PointerTo(t).Implements)
}
