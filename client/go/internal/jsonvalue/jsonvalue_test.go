package jsonvalue

import (
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"math/big"
	"math/rand/v2"
	"net/netip"
	"net/url"
	"reflect"
	"strings"
	"sync"
	"testing"
	"time"
)

func lossOf(t *testing.T, value any) *Loss {
	t.Helper()
	pointer := reflect.New(reflect.TypeOf(value))
	pointer.Elem().Set(reflect.ValueOf(value))
	text, err := Encode(pointer.Interface())
	if err != nil {
		t.Fatal(err)
	}
	return FindLoss(pointer.Elem(), text)
}

type (
	base     struct{ ID int }
	label    string
	rounded  float64
	oneWay   struct{ Name string }
	hasPanic struct{}
	tree     struct {
		Children []*tree
		parent   *tree
	}
)

func (r rounded) MarshalJSON() ([]byte, error) { return json.Marshal(math.Round(float64(r))) }
func (o oneWay) MarshalJSON() ([]byte, error)  { return json.Marshal(o.Name) }
func (*hasPanic) UnmarshalJSON([]byte) error   { panic("not implemented") }

func (t *tree) UnmarshalJSON(text []byte) error {
	type fields tree
	err := json.Unmarshal(text, (*fields)(t))
	for _, child := range t.Children {
		child.parent = t
	}
	return err
}

func TestUsualValuesComeBackEqual(t *testing.T) {
	root := &tree{Children: []*tree{{}}}
	root.Children[0].parent = root
	for _, value := range []any{
		time.Now(), time.Now().In(time.FixedZone("east", 3600)), time.Hour, netip.MustParseAddr("fe80::1%eth0"),
		big.NewInt(0), new(big.Int).Lsh(big.NewInt(1), 200), big.NewRat(6, 3), rounded(2), root,
		json.RawMessage(` {"a": 1}`), struct{ Raw json.RawMessage }{}, json.Number("1.50"), map[int]string{1: "a"},
		struct{ base }{base{1}}, struct{ unused *int }{}, [2]byte{1, 2},
		struct {
			List  []int    `json:",omitempty"`
			ID    int64    `json:",string"`
			Local chan int `json:"-"`
		}{[]int{}, math.MaxInt64, make(chan int)},
		[]any{1, uint64(math.MaxUint64), float32(0.1), 1e18, label("a"), []string{"a"}, map[label]int{"a": 1}, new(int),
			(*int)(nil), []int(nil), json.Number("0.1"), json.RawMessage("[1]"), [1]int{1}},
	} {
		if loss := lossOf(t, value); loss != nil {
			t.Errorf("%T: %v", value, loss)
		}
	}
}

// message has the layout that protoc-gen-go generates.
type message struct {
	state           MessageState
	Inner           []*message `json:"inner,omitempty"`
	extensionFields map[int32]string
	unknownFields   []byte
	sizeCache       int32
}

type MessageState struct{ info *int }

func (*message) ProtoMessage() {}

func TestOnlyTheContentOfAUsedValueCounts(t *testing.T) {
	decoded := &message{state: MessageState{new(int)}, unknownFields: []byte{8, 1}, sizeCache: 2}
	var guarded struct {
		sync.RWMutex
		once sync.Once
	}
	guarded.once.Do(guarded.RLock)
	for _, value := range []any{decoded, &message{Inner: []*message{decoded}}, map[string]*message{"a": decoded}, &guarded} {
		if loss := lossOf(t, value); loss != nil {
			t.Errorf("%T: %v", value, loss)
		}
	}
	type order struct {
		state string
		message
	}
	for field, value := range map[string]any{
		"extensionFields": &message{extensionFields: map[int32]string{100: "a"}},
		"state":           order{state: "paid"},
	} {
		if loss := lossOf(t, value); loss == nil || !strings.Contains(loss.Error(), "the field "+field) {
			t.Errorf("got %v for the field %s", loss, field)
		}
	}
}

func TestALossNamesItsPlaceAndItsCause(t *testing.T) {
	type shadowed struct {
		base
		ID int
	}
	for want, value := range map[string]any{
		`at [1]["a"], a string is not valid UTF-8`:    []map[string]string{nil, {"a": "\xff"}},
		"the key of a map is not valid UTF-8":         map[string]int{"\xff": 1},
		"the field s of a errors.errorString":         errors.New("lost"),
		"at .User, the field username":                url.URL{User: url.User("a")},
		"at .base.ID, a int comes back with":          shadowed{base{1}, 2},
		"jsonvalue.rounded comes back with another":   rounded(2.5),
		"jsonvalue.oneWay cannot be read":             oneWay{"a"},
		"not implemented":                             hasPanic{},
		"struct { Err error } cannot be read":         struct{ Err error }{errors.New("lost")},
		"a time.Time in an `any` comes back as a str": []any{time.Now()},
		"a []uint8 in an `any`":                       []any{[]byte{1}},
		"a jsonvalue.base in an `any`":                []any{base{1}},
		"a map[int]int in an `any`":                   []any{map[int]int{1: 1}},
		"a json.Number in an `any`":                   []any{json.Number("0.12345678901234567890")},
		"a time.Time comes back with another value":   time.Now().In(time.FixedZone("odd", 3601)),
	} {
		if loss := lossOf(t, value); loss == nil || !strings.Contains(loss.Error(), want) {
			t.Errorf("got %v, want %s", loss, want)
		}
	}
}

func TestWholeNumbersFitIntegerTypes(t *testing.T) {
	for text, want := range map[string]string{
		"3.0": "3", "-0.0": "0", "1e3": "1000", "1.50E+1": "15", "100e-2": "1", "1e18": "1000000000000000000",
		"9007199254740993.0": "9007199254740993", "0e99999": "0",
		"3.5": "", "3.0000000000000001": "", "1e19": "", "1e-400": "", "1e99999": "", "1.2345678901234568e18": "", `"3"`: "", "3.": "",
	} {
		var got struct {
			Text  string
			Count []int64
			Other any
		}
		err := Decode(fmt.Appendf(nil, `{"Text": "\"1.0\\", "Count": [%s], "Other": 2.0}`, text), &got)
		if (err != nil) != (want == "") || err == nil && fmt.Sprintf("%s %d %T", got.Text, got.Count[0], got.Other) != `"1.0\ `+want+" float64" {
			t.Errorf("%s: %+v, %v", text, got, err)
		}
	}
}

func TestExactNumbersKeepTheirKindInAnAny(t *testing.T) {
	type numbers struct {
		base
		Typed  *float64
		Others []any
		Named  map[string]any
	}
	random := rand.New(rand.NewPCG(1, 0))
	for range 500 {
		integer := json.Number(fmt.Sprint([]uint64{1 << 53, 1e18, random.Uint64() | 1<<53}[random.IntN(3)]))
		float, _ := integer.Float64()
		build := func() numbers {
			typed := float
			return numbers{base{1}, &typed, []any{1.0, integer, -float, float * 1e3, "1", integer}, map[string]any{"b": float, "a": integer}}
		}
		sent, back := build(), numbers{}
		text, err := Encode(&sent)
		if err = errors.Join(err, Decode(text, &back)); err != nil || !reflect.DeepEqual(back, build()) || !reflect.DeepEqual(sent, build()) {
			t.Fatalf("%s: %+v, %v", text, back, err)
		}
		if loss := FindLoss(reflect.ValueOf(sent), text); loss != nil {
			t.Fatalf("%s: %v", text, loss)
		}
	}
}

func TestAnIntegerOfAnyLengthIsReadExactly(t *testing.T) {
	huge := json.Number("1" + strings.Repeat("0", 400))
	for _, sent := range []any{huge, []any{1.5, huge, map[string]any{"a": "-" + huge}}} {
		var back any
		text, _ := Encode(sent)
		if err := Decode(text, &back); err != nil || !reflect.DeepEqual(back, sent) || lossOf(t, sent) != nil {
			t.Errorf("%s: %v, %v", text, back, err)
		}
	}
	if err := Decode([]byte("["+huge+", 1e999]"), new(any)); err == nil {
		t.Error("a float beyond the range is read")
	}
}

// randomValue also makes its type.
func randomValue(random *rand.Rand, depth int) reflect.Value {
	leaves := []any{
		true, int8(-1), uint64(math.MaxUint64), float32(0.1), 0.0, float64(1 << 60), "", "a", "\xff", label("b"), []byte{1},
		time.Unix(1, 1), time.Unix(1, 1).In(time.FixedZone("", 1)), (*int)(nil), []int(nil), rounded(0.5), json.Number("1e2"), base{1},
	}
	if depth == 0 {
		return reflect.ValueOf(leaves[random.IntN(len(leaves))])
	}
	inner := randomValue(random, random.IntN(depth))
	switch random.IntN(5) {
	case 0:
		return reflect.ValueOf([]any{inner.Interface()})
	case 1:
		return reflect.Append(reflect.Zero(reflect.SliceOf(inner.Type())), inner)
	case 2:
		pointer := reflect.New(inner.Type())
		pointer.Elem().Set(inner)
		return pointer
	case 3:
		key := reflect.ValueOf([]any{"a", "\xff", 1, label("b")}[random.IntN(4)])
		table := reflect.MakeMap(reflect.MapOf(key.Type(), inner.Type()))
		table.SetMapIndex(key, inner)
		return table
	}
	tag := func() reflect.StructTag {
		return []reflect.StructTag{``, `json:"-"`, `json:"A"`, `json:"a"`, `json:",omitempty"`, `json:",string"`}[random.IntN(6)]
	}
	record := reflect.New(reflect.StructOf([]reflect.StructField{
		{Name: "A", Type: inner.Type(), Tag: tag()}, {Name: "B", Type: inner.Type(), Tag: tag()},
	})).Elem()
	record.Field(random.IntN(2)).Set(inner)
	return record
}

func TestAPlainValueWouldPassTheComparison(t *testing.T) {
	plain := 0
	for seed := range uint64(5000) {
		value := randomValue(rand.New(rand.NewPCG(seed, 0)), 4)
		text, err := Encode(value.Interface())
		if err != nil {
			t.Fatal(seed, err)
		}
		if back := reflect.New(value.Type()); isPlain(value, false) {
			plain++
			if err := Decode(text, back.Interface()); err != nil {
				t.Fatal(seed, err)
			}
			if loss := (comparison{}).compare(value, back.Elem()); loss != nil {
				t.Fatalf("seed %d, %v %s: %v", seed, value.Type(), text, loss)
			}
		} else if loss := FindLoss(value, text); loss != nil && strings.Contains(loss.Error(), "panic") {
			t.Fatalf("seed %d, %v %s: %v", seed, value.Type(), text, loss)
		}
	}
	if plain < 1000 {
		t.Fatalf("only %d values are plain", plain)
	}
}

func TestAStringThatIsNoUnicodeIsRefusedUnlessItIsKeptOrIgnored(t *testing.T) {
	for _, text := range []string{"\"th\xe9\"", `"\ud83d"`, `"\uDE00 "`} {
		object := []byte(`{"Text":` + text + `,"ID":1.0}`)
		if Decode(object, new(any)) == nil || Decode(object, new(struct{ Text string })) == nil || Decode([]byte("{"+text+":1}"), new(map[string]int)) == nil {
			t.Errorf("%q is changed without an error", text)
		}
		var raw struct{ Text json.RawMessage }
		if err := errors.Join(Decode(object, new(struct{ ID int })), Decode(object, &raw)); err != nil || string(raw.Text) != text {
			t.Errorf("%q gives %q and %v", text, raw.Text, err)
		}
	}
	var texts []string
	if err := Decode([]byte(`["\ud83d\ude00", "\ufffd", "\\ud83d"]`), &texts); err != nil || texts[0] != "😀" {
		t.Errorf("got %q and %v", texts, err)
	}
}
