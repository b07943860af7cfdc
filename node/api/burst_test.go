package api

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/event"
)

func TestTheMostLinesOfARequestAreAcceptedWithOrdinaryAttributes(t *testing.T) {
	s := newSurface(t)
	s.Put(orders())
	const line = "\tat com.example.Shop.refund(Shop.java:170)\n"
	lines := event.DefaultEvents
	var got apitype.SendResult
	s.call("POST", ordersPath, strings.Repeat(line, lines), "Content-Type: text/plain",
		"Penstock-Source: /clusters/production-eu-west-1/namespaces/shop", "Penstock-Type: com.example.log.line").ok(&got)
	require.Equal(t, lines, got.Accepted)
}
