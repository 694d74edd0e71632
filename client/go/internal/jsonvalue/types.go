package jsonvalue

// What is known about a type before a function has made a value of it.

import (
	"encoding"
	"fmt"
	"reflect"
	"strings"
	"sync"
)

// Flaw says why values of a type cannot be stored.
type Flaw struct {
	Loss
	// Otherwise a value can be stored if the part is nil, empty or zero.
	AffectsAllValues bool
}

var flaws sync.Map // From reflect.Type to *Flaw.

// FindFlaw returns the worst flaw of a type, or nil. It trusts a type that has its own methods for JSON.
func FindFlaw(t reflect.Type) *Flaw {
	known, ok := flaws.Load(t)
	if !ok {
		known, _ = flaws.LoadOrStore(t, typeSearch{}.flawOf(t, true))
	}
	return known.(*Flaw)
}

// A typeSearch has the types that it has entered, because a type may refer to itself.
type typeSearch map[reflect.Type]bool

func (s typeSearch) flawOf(t reflect.Type, isRequired bool) *Flaw {
	if s[t] || hasOwnForm(t) {
		return nil
	}
	s[t] = true
	switch t.Kind() {
	case reflect.Chan, reflect.Func, reflect.Complex64, reflect.Complex128, reflect.UnsafePointer:
		return &Flaw{Loss{Fault: fmt.Sprintf("json: unsupported type: %v", t)}, isRequired}
	case reflect.Interface:
		if t.NumMethod() > 0 {
			return &Flaw{Loss: Loss{Fault: fmt.Sprintf("the interface %v cannot be read from JSON; declare a concrete type", t)}}
		}
	case reflect.Map:
		if !isKey(t.Key()) {
			// Whether an empty map is refused too depends on the version of encoding/json.
			return &Flaw{Loss: Loss{Fault: fmt.Sprintf("JSON cannot hold the keys of a %v; use strings or integers", t)}}
		}
		return s.flawOf(t.Elem(), false)
	case reflect.Pointer, reflect.Slice, reflect.Array:
		return s.flawOf(t.Elem(), false)
	case reflect.Struct:
		return s.flawOfFields(t, isRequired)
	}
	return nil
}

func (s typeSearch) flawOfFields(t reflect.Type, isRequired bool) (worst *Flaw) {
	for i := range t.NumField() {
		field := t.Field(i)
		tag := field.Tag.Get("json")
		if tag == "-" || field.Name == "_" || field.Type.Size() == 0 || isBookkeeping(t, field) {
			continue
		}
		flaw := &Flaw{Loss: Loss{Fault: fmt.Sprintf(notExported, field.Name, t)}}
		if field.IsExported() || field.Anonymous {
			// Another field may hide those of an embedded struct.
			isEncoded := !field.Anonymous && !strings.Contains(tag, ",omit")
			if flaw = s.flawOf(field.Type, isRequired && isEncoded); flaw == nil {
				continue
			}
			flaw.Path = "." + field.Name + flaw.Path
		}
		if worst == nil || flaw.AffectsAllValues && !worst.AffectsAllValues {
			worst = flaw
		}
	}
	return worst
}

func isKey(t reflect.Type) bool {
	zero := reflect.Zero(t)
	return t.Kind() == reflect.String || zero.CanInt() || zero.CanUint() || t.Implements(reflect.TypeFor[encoding.TextMarshaler]())
}
