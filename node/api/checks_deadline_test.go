package api

import (
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/internal/spec"
)

// A check that was stopped says nothing about the event, so the event must not be kept as poison.
func TestASlowSchemaCheckGetsAResponseAtTheDeadline(t *testing.T) {
	s := newSurface(t)
	var numbers []string
	for i := range 10_000 {
		numbers = append(numbers, strconv.Itoa(i))
	}
	c := orders()
	c.OnInvalid, c.Schema = "poison", spec.RawJSON(`{"items":{"enum":[`+strings.Join(numbers, ",")+`]}}`)
	s.Put(c)
	body := "[" + strings.Repeat("9999,", 6000) + "1]" // 60 million comparisons
	p := s.call("POST", ordersPath+"?timeout=1s", body, "Content-Type: application/json").problem(503, "not-committed")
	require.Equal(t, "no", p.Committed)
	require.Contains(t, p.Detail, "while the events were checked")
}
