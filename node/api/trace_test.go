package api

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
)

func TestTheCopiesOfATraceHeaderCountForTheQuota(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSurface(t)
		s.Put(orders())
		entry := `allow: ["producer:orders"], quota: {bytes: 40KiB}`
		as := s.withEntries(map[string]string{"plain": entry, "traced": entry})

		var ids []string
		for i := range 100 {
			ids = append(ids, fmt.Sprint(i))
		}

		s.call("POST", ordersPath, batch(ids...), batchType, as["plain"]).ok(nil)
		s.call("POST", ordersPath, batch("a"), batchType, as["plain"]).ok(nil)

		s.call("POST", ordersPath, batch(ids...), batchType, as["traced"],
			"Traceparent: 00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01", "Tracestate: a="+strings.Repeat("x", 500)).ok(nil)
		s.call("POST", ordersPath, batch("a"), batchType, as["traced"]).problem(429, "quota-exceeded")
	})
}
