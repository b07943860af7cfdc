package search

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/event"
)

func reportOf(path string, data ...string) *apitype.FieldReport {
	names := newFieldNames(path)
	for _, text := range data {
		names.look(&event.Event{DataKind: event.DataJSON, Data: []byte(text)})
	}
	return names.result()
}

// unsampled puts enough other events first to use up the sample.
func unsampled(data string) []string {
	return append(strings.Fields(strings.Repeat(`{"n":1} `, sampledEvents)), data)
}

func TestAFieldIsPresentWhereverASearchCouldMatchIt(t *testing.T) {
	for path, data := range map[string]string{
		"email":          ` { "email" : "x" }`,
		"data.email":     `{"email":"x"}`,
		"data.sku":       `{"data":{"sku":"x"}}`,
		"items.sku":      `{"items":[1,{},[{"sku":"x"}]]}`,
		"id":             `[{"id":"x"}]`,
		"a.b.c":          `{"a":{"x":1},"a.b":{"c":"x"}}`,
		"größe":          `{"gr\u00f6\u00dfe":"x"}`,
		"data":           `"x"`,
		"customer.email": `{"note":"a \"quote\" {","customer":{"email":"x"}}`,
	} {
		require.True(t, Field{path, "x"}.matches(&event.Event{DataKind: event.DataJSON, Data: []byte(data)}), path)
		require.Equal(t, &apitype.FieldReport{Compared: 1, Present: true}, reportOf(path, data), path)
		require.True(t, reportOf(path, unsampled(data)...).Present, path)
	}
}

func TestAMissingFieldNamesSimilarOnes(t *testing.T) {
	const data = `{"order_id":1,"kind":"email","email_verified":true,"customer":{"email":"x"},"items":[{"SKU":1}]}`
	for path, similar := range map[string][]string{
		"email":      {"customer.email", "email_verified"},
		"user.email": {"customer.email", "email_verified"},
		"order":      {"order_id"},
		"sku":        {"items.SKU"},
		"cust":       {"customer"},
		"phone":      nil,
	} {
		require.Equal(t, &apitype.FieldReport{Compared: 2, Similar: similar}, reportOf(path, data, data), path)
	}
	require.Contains(t, reportOf("email", unsampled(data)...).Similar, "customer.email", "only an old event has it")
}

func BenchmarkFieldNames(b *testing.B) {
	items := strings.Repeat(`{"sku":"A-17","quantity":2,"title":"A thing with a long name"},`, 12)
	e := &event.Event{DataKind: event.DataJSON, Data: fmt.Appendf(nil, `{"items":[%s{}],"customer":{"email":"ada@example.com"}}`, items)}
	for _, path := range []string{"customer.email", "email", "phone"} {
		b.Run(path, func(b *testing.B) {
			names := newFieldNames(path)
			b.SetBytes(int64(len(e.Data)))
			for b.Loop() {
				names.look(e)
			}
		})
	}
}
