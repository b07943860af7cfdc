package client

import (
	"encoding/json"
	"reflect"
	"strings"
	"testing"
	"unicode/utf8"

	"penstock/client/apitype"
)

const tailLineStart = `{"specversion":"1.0","id":"a","source":"/s","type":"t","penstockindex":5,"penstockordinal":2,` +
	`"penstockaccepted":"2026-04-05T17:31:00.5Z"`

// decodeTailLine is the reference for parseTailLine. It uses a map, because the fields of a struct would ignore case.
func decodeTailLine(line []byte) (e TailEvent, ok bool) {
	if !utf8.Valid(line) || !json.Valid(line) {
		return e, false
	}

	d := json.NewDecoder(strings.NewReader(string(line)))
	if first, _ := d.Token(); first != json.Delim('{') {
		return e, false
	}

	e.Raw = line
	targets := map[any]any{
		"id": &e.ID, "source": &e.Source, "penstockaccepted": &e.AcceptedAt,
		"penstockindex": &e.Position.Index, "penstockordinal": &e.Position.Ordinal,
	}
	for d.More() {
		name, _ := d.Token()
		target, known := targets[name]
		if !known {
			target = new(json.RawMessage)
		}
		if d.Decode(target) != nil {
			return TailEvent{}, false
		}
	}
	return e, true
}

func FuzzTailLine(f *testing.F) {
	for _, rest := range []string{
		`}`, `} `, `} x`, ``, `,"data":{"id":"inner","penstockindex":9}}`, `,"data":[1,}`, `,"id":}`, `,"id":null}`, `,"id":7}`,
		`,"\u0069d":"\u00fc\ud83d\ude00\n東京"}`, `,"source":"\ud83d x\udc00\ud83d\u0041"}`, `,"penstockindex":18446744073709551615}`,
		`,"penstockindex":-1}`, `,"penstockindex":1.0}`, `,"penstockindex":"1"}`, `,"penstockordinal":4294967296}`, `,"penstockaccepted":"now"}`,
	} {
		f.Add([]byte(tailLineStart + rest))
	}
	f.Add([]byte(`[]`))

	f.Fuzz(func(t *testing.T, line []byte) {
		want, ok := decodeTailLine(line)
		got, err := parseTailLine(line)
		if ok != (err == nil) || !reflect.DeepEqual(got, want) {
			t.Fatalf("%q: got %+v and %v, want %+v", line, got, err, want)
		}
	})
}

func BenchmarkParseTailLine(b *testing.B) {
	line := []byte(tailLineStart + `,"data":[` + strings.Repeat(`{"sku":"KOLA-17","title":"a box of things","quantity":3},`, 16) + `0]}`)
	want := apitype.Position{Index: 5, Ordinal: 2}

	b.SetBytes(int64(len(line)))
	b.ReportAllocs()
	for b.Loop() {
		if e, err := parseTailLine(line); err != nil || e.Position != want {
			b.Fatal(e, err)
		}
	}
}
