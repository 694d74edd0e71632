package jsonvalue

import (
	"bytes"
	"encoding/json"
	"fmt"
	"math/big"
	"reflect"
	"slices"
	"strconv"
	"sync"
	"unicode/utf8"
)

const notExported = "the field %s of a %v is not exported; export it, or give it the tag `json:\"-\"`"

// Loss says why a value does not come back equal.
type Loss struct {
	Path string // To the part that changes, such as .Items[2].Name. It is empty for the whole value.
	// Fault has nothing of the value but its types, so a program has only a few different ones.
	Fault string
	Cause error // Of a value that cannot be decoded at all.
}

func (l *Loss) Error() string {
	text := l.Fault
	if l.Path != "" {
		text = "at " + l.Path + ", " + text
	}
	if l.Cause != nil {
		text += ": " + l.Cause.Error()
	}
	return text
}

// FindLoss returns nil if the JSON of a value decodes to an equal value of its type.
//
// Equal is what reflect.DeepEqual says, with these exceptions, in which no information is lost:
//   - A type with a method Equal or Cmp, such as time.Time, decides for itself.
//   - An empty slice or map equals nil, and json.RawMessage may lose its spaces.
//   - A field with the tag `json:"-"` does not count, nor does one that isBookkeeping.
//   - In an `any`, numbers, strings, slices and maps may change their type, but not their content.
func FindLoss(value reflect.Value, text []byte) (loss *Loss) {
	if !value.IsValid() || isPlain(value, false) {
		return nil
	}
	unreadable := func(cause error) *Loss {
		return &Loss{Fault: fmt.Sprintf("a %v cannot be read from its own JSON", value.Type()), Cause: cause}
	}
	// A program that only sends this type has never called its methods for decoding.
	defer func() {
		if cause := recover(); cause != nil {
			loss = unreadable(fmt.Errorf("panic: %v", cause))
		}
	}()
	back := reflect.New(value.Type())
	if err := Decode(text, back.Interface()); err != nil {
		return unreadable(err)
	}
	return comparison{}.compare(value, back.Elem())
}

// A comparison has the pairs of pointers and maps that it has begun to compare, because a method
// for decoding may build a cycle.
type comparison map[visit]bool

type visit struct {
	sent, back uintptr
	of         reflect.Type
}

func (c comparison) isRepeated(sent, back reflect.Value) bool {
	key := visit{sent.Pointer(), back.Pointer(), sent.Type()}
	isRepeated := c[key]
	c[key] = true
	return isRepeated
}

// compare takes two values of one type, or else the contents of two interfaces.
func (c comparison) compare(sent, back reflect.Value) *Loss {
	if sent.Kind() == reflect.Interface {
		sent = sent.Elem()
	}
	if back.Kind() == reflect.Interface {
		back = back.Elem()
	}
	if sent.IsValid() && sent.Type() == rawType {
		return lossUnless(!back.IsValid() || back.Type() != rawType || isSameJSON(sent.Bytes(), back.Bytes()), sent, back)
	}
	if isEmpty(sent) || isEmpty(back) {
		return lossUnless(isEmpty(sent) && isEmpty(back), sent, back)
	}
	if sent.Type() == back.Type() {
		if isEqual, isKnown := askType(sent, back); isKnown {
			return lossUnless(isEqual, sent, back)
		}
	}
	switch kind := sent.Kind(); {
	case kind == reflect.Pointer && back.Kind() != kind:
		return c.compare(sent.Elem(), back)
	case isNumber(sent) || isNumber(back):
		return lossUnless(isSameNumber(sent, back), sent, back)
	case kind == reflect.Slice, kind == reflect.Array:
		return c.compareLists(sent, back)
	case kind != back.Kind():
		return lossUnless(false, sent, back)
	case kind == reflect.Pointer:
		if c.isRepeated(sent, back) {
			return nil
		}
		return c.compare(sent.Elem(), back.Elem())
	case kind == reflect.Map:
		return c.compareMaps(sent, back)
	case kind == reflect.Struct:
		return c.compareFields(sent, back)
	case kind == reflect.String:
		return lossUnless(sent.String() == back.String(), sent, back)
	case kind == reflect.Bool:
		return lossUnless(sent.Bool() == back.Bool(), sent, back)
	case kind == reflect.Func:
		return nil // Decoding has set one too, and functions cannot be compared.
	}
	return lossUnless(sent.Equal(back), sent, back)
}

func (c comparison) compareLists(sent, back reflect.Value) *Loss {
	if back.Kind() != reflect.Slice && back.Kind() != reflect.Array || sent.Len() != back.Len() {
		return lossUnless(false, sent, back)
	}
	if sent.Type() == bytesType && back.Type() == bytesType {
		return lossUnless(bytes.Equal(sent.Bytes(), back.Bytes()), sent, back)
	}
	for i := range sent.Len() {
		if loss := c.compare(sent.Index(i), back.Index(i)); loss != nil {
			loss.Path = fmt.Sprintf("[%d]%s", i, loss.Path)
			return loss
		}
	}
	return nil
}

func (c comparison) compareMaps(sent, back reflect.Value) *Loss {
	keyType := back.Type().Key()
	if sent.Type().Key().Kind() != keyType.Kind() {
		return lossUnless(false, sent, back)
	}
	if c.isRepeated(sent, back) {
		return nil
	}
	for entry := sent.MapRange(); entry.Next(); {
		key := entry.Key()
		found := back.MapIndex(key.Convert(keyType))
		if !found.IsValid() {
			if key.Kind() == reflect.String && !utf8.ValidString(key.String()) {
				return &Loss{Fault: "the key of a map is not valid UTF-8; encode it, for example as hex"}
			}
			return &Loss{Fault: fmt.Sprintf("a key of a %v comes back as another one", sent.Type())}
		}
		if loss := c.compare(entry.Value(), found); loss != nil {
			loss.Path = fmt.Sprintf("[%.40q]%s", fmt.Sprint(key), loss.Path)
			return loss
		}
	}
	return lossUnless(sent.Len() == back.Len(), sent, back)
}

func (c comparison) compareFields(sent, back reflect.Value) *Loss {
	for i := range sent.NumField() {
		field := sent.Type().Field(i)
		if field.Tag.Get("json") == "-" || isBookkeeping(sent.Type(), field) {
			continue
		}
		loss := c.compare(sent.Field(i), back.Field(i))
		switch {
		case loss == nil:
			continue
		case field.IsExported(), field.Anonymous:
			loss.Path = "." + field.Name + loss.Path
			return loss
		case hasOwnForm(sent.Type()):
			return lossUnless(false, sent, back)
		}
		return &Loss{Fault: fmt.Sprintf(notExported, field.Name, sent.Type())}
	}
	return nil
}

var (
	protobufType = reflect.TypeFor[interface{ ProtoMessage() }]()
	syncTypes    = []reflect.Type{reflect.TypeFor[sync.Mutex](), reflect.TypeFor[sync.RWMutex](), reflect.TypeFor[sync.Once]()}
)

// isBookkeeping reports whether a field only tells how its value was made or used. That includes the
// unknown fields of protobuf, or jobs would fail as soon as another service adds a field to its reply.
func isBookkeeping(owner reflect.Type, field reflect.StructField) bool {
	isOfProtobuf := field.Name == "state" || field.Name == "sizeCache" || field.Name == "unknownFields"
	// A type that only embeds a message has its methods too, but begins with another field.
	if isOfProtobuf && owner.Field(0).Type.Name() == "MessageState" {
		return reflect.PointerTo(owner).Implements(protobufType)
	}
	return slices.Contains(syncTypes, field.Type)
}

func lossUnless(isEqual bool, sent, back reflect.Value) *Loss {
	switch {
	case isEqual:
		return nil
	case !sent.IsValid():
		return &Loss{Fault: fmt.Sprintf("nil comes back as a %v", back.Type())}
	case sent.Kind() == reflect.String && !utf8.ValidString(sent.String()):
		return &Loss{Fault: "a string is not valid UTF-8; use a []byte"}
	case back.IsValid() && back.Type() != sent.Type():
		const fault = "a %v in an `any` comes back as a %v; declare its type in place of `any`"
		return &Loss{Fault: fmt.Sprintf(fault, sent.Type(), back.Type())}
	}
	return &Loss{Fault: fmt.Sprintf("a %v comes back with another value; check its tags and its methods for JSON", sent.Type())}
}

func isEmpty(value reflect.Value) bool {
	switch value.Kind() {
	case reflect.Invalid:
		return true
	case reflect.Pointer, reflect.Func, reflect.Chan:
		return value.IsNil()
	case reflect.Slice, reflect.Map, reflect.Array:
		return value.Len() == 0
	}
	return false
}

func isSameJSON(sent, back []byte) bool {
	var compact bytes.Buffer
	return len(sent) == 0 || json.Compact(&compact, sent) == nil && bytes.Equal(compact.Bytes(), back) ||
		len(back) == 0 && compact.String() == "null"
}

// askType calls the method Equal or Cmp of a type that has its own form in JSON. The Equal of another
// type may look at only a part of the value, such as its id.
func askType(sent, back reflect.Value) (isEqual, isKnown bool) {
	if !sent.CanInterface() || !hasOwnForm(sent.Type()) {
		return false, false
	}
	receiver, other := reflect.New(sent.Type()), reflect.New(sent.Type())
	receiver.Elem().Set(sent)
	other.Elem().Set(back)
	// With a name that is no constant, the linker would keep each method of the whole program.
	if result := callWith(receiver.MethodByName("Equal"), other); result.Kind() == reflect.Bool {
		return result.Bool(), true
	}
	if result := callWith(receiver.MethodByName("Cmp"), other); result.Kind() == reflect.Int {
		return result.Int() == 0, true
	}
	return false, false
}

// callWith calls a method that takes this pointer or its value, and has one result.
func callWith(method, pointer reflect.Value) (result reflect.Value) {
	if !method.IsValid() || method.Type().NumIn() != 1 || method.Type().NumOut() != 1 {
		return result
	}
	for _, argument := range []reflect.Value{pointer, pointer.Elem()} {
		if method.Type().In(0) == argument.Type() {
			return method.Call([]reflect.Value{argument})[0]
		}
	}
	return result
}

func isNumber(value reflect.Value) bool {
	return value.CanInt() || value.CanUint() || value.CanFloat() || value.Type() == numberType
}

func isSameNumber(sent, back reflect.Value) bool {
	if sent.Type() == back.Type() && sent.Equal(back) {
		return true
	}
	if !isNumber(sent) || !isNumber(back) {
		return false
	}
	// These are written with their shortest digits, and a float64 with the same digits stands for them.
	if back.CanFloat() && sent.Kind() == reflect.Float32 {
		return float32(back.Float()) == float32(sent.Float())
	}
	first, second := exactly(sent), exactly(back)
	if back.CanFloat() && sent.Type() == numberType {
		second, _ = new(big.Rat).SetString(strconv.FormatFloat(back.Float(), 'g', -1, 64))
	}
	return first != nil && second != nil && first.Cmp(second) == 0
}

// exactly returns nil for what is no finite number.
func exactly(number reflect.Value) *big.Rat {
	switch {
	case number.CanInt():
		return new(big.Rat).SetInt64(number.Int())
	case number.CanUint():
		return new(big.Rat).SetUint64(number.Uint())
	case number.CanFloat():
		return new(big.Rat).SetFloat64(number.Float())
	}
	exact, _ := new(big.Rat).SetString(number.String())
	return exact
}
