package api

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"penstock/node/access"
)

// withEntries configures one token for each entry, and returns their Authorization headers by name.
func (s *surface) withEntries(entries map[string]string) map[string]string {
	file, headers := "tokens:\n", map[string]string{}
	for name, fields := range entries {
		token := access.NewToken()
		hash, err := access.Hash(token)
		require.NoError(s.t, err)
		file += fmt.Sprintf("- {name: %s, hash: %q, %s}\n", name, hash, fields)
		headers[name] = "Authorization: Bearer " + token
	}
	auth, err := access.Open(access.Config{Tokens: "${env:T}", Getenv: func(string) string { return file }})
	require.NoError(s.t, err)
	s.rewire(func(d *Deps) { d.Access = auth })
	return headers
}

// A producer that could use another's source could make that one's events look like duplicates, or move its offset past
// input that it has not sent yet. Here the token "shop" tries both against "erp", and also tries to read its offsets.
func TestAProducerCannotUseTheSourceOrOffsetsOfAnother(t *testing.T) {
	const (
		ndjson     = "Content-Type: application/x-ndjson"
		erpSource  = "Penstock-Source: erp/eu"
		shopSource = "Penstock-Source: shop"
		erpOffset  = ordersPath + "?source=erp/eu&partition=p&offset=30:3" // any position and record will do
	)

	s := newSurface(t)
	s.Put(orders())

	// A second channel derives the id of each event from its field n.
	derived := orders()
	derived.Name, derived.IDFrom = "orders2", []string{"/n"}
	s.Put(derived)

	// erp also owns "/s", the source of the events that batch makes, and "/channels/orders", the channel's default source.
	as := s.withEntries(map[string]string{
		"erp":    `allow: ["producer:orders* source=erp/*", "producer:orders source=/s", "producer:orders source=/channels/orders"]`,
		"shop":   `allow: ["producer:orders* source=shop", "producer:bills"]`,
		"viewer": `allow: [viewer]`,
	})

	// shop may send the ids that erp uses below, as long as it does so under its own source.
	for _, path := range []string{ordersPath, "/v1/channels/orders2/events"} {
		s.call("POST", path, `{"n":7}`, ndjson, shopSource, "Idempotency-Key: 7", as["shop"]).ok(nil)
	}

	// It may neither close erp's offset, nor move it along with an event of its own.
	s.call("POST", erpOffset+":closed", "", ndjson, as["shop"]).problem(403, "forbidden")
	s.call("POST", erpOffset, "{}", ndjson, shopSource, as["shop"]).problem(403, "forbidden")

	// Each request names one of erp's sources in a different way. shop is refused, and erp's event is then accepted as new.
	// The source inside a CloudEvent wins over the header, and %65 is an escaped "e".
	for name, c := range map[string]struct {
		path, body string
		headers    []string
	}{
		"offset":          {erpOffset, "{}", []string{ndjson, erpSource}},
		"event id":        {ordersPath, batch("7"), []string{batchType, shopSource}},
		"binary mode":     {ordersPath, "{}", []string{"Content-Type: application/json", "Ce-Specversion: 1.0", "Ce-Id: 7", "Ce-Type: t", "Ce-Source: %65rp/eu"}},
		"Idempotency-Key": {ordersPath, "{}", []string{ndjson, erpSource, "Idempotency-Key: 7"}},
		"default source":  {ordersPath, "{}", []string{ndjson, "Idempotency-Key: 7"}},
		"derived id":      {"/v1/channels/orders2/events", `{"n":7}`, []string{ndjson, erpSource}},
	} {
		refusal := s.call("POST", c.path, c.body, append(c.headers, as["shop"])...).problem(403, "forbidden")
		require.Contains(t, refusal.Detail, `may only use ["shop"]`, name)

		var got struct{ Accepted int }
		s.call("POST", c.path, c.body, append(c.headers, as["erp"])...).ok(&got)
		require.Equal(t, 1, got.Accepted, name)
	}

	// shop cannot see erp's offset, while erp and a viewer can, and find it still open.
	const offsets = "/v1/channels/orders/offsets"
	s.call("GET", offsets+"/erp%2Feu/p", "", as["shop"]).problem(403, "forbidden")
	require.NotContains(t, s.call("GET", offsets, "", as["shop"]).ok(nil).body, "erp")
	for _, name := range []string{"erp", "viewer"} {
		require.Contains(t, s.call("GET", offsets+"/erp%2Feu/p", "", as[name]).ok(nil).body, `"closed":false`)
		require.Contains(t, s.call("GET", offsets, "", as[name]).ok(nil).body, "erp")
	}
}

func TestOverQuotaIs429WithReasonAndRetryAfter(t *testing.T) {
	s := newSurface(t)
	s.Put(orders())
	as := s.withEntries(map[string]string{
		"few":   `allow: ["producer:orders"], quota: {events: 2}`,
		"small": `allow: ["producer:orders"], quota: {bytes: 100B}`,
		"free":  `allow: ["producer:orders"]`,
	})

	var ids []string
	for i := range 1000 {
		ids = append(ids, fmt.Sprint(i))
	}

	for name, rate := range map[string]string{"few": "2 events", "small": "100B"} {
		s.call("POST", ordersPath, batch(ids...), batchType, as[name]).ok(nil)

		// The first batch is let through, but it uses up the quota for minutes.
		for _, body := range []string{batch(name), "not even parsed"} {
			p := s.call("POST", ordersPath, body, batchType, as[name]).problem(429, "quota-exceeded")
			require.Equal(t, "token "+name+" is over its quota of "+rate+" per second on this node", p.Detail)
			require.Equal(t, "no", p.Committed)
			require.Greater(t, p.RetryAfterSeconds, 300)
		}

		var got struct{ Accepted int }
		s.call("POST", ordersPath, batch(name), batchType, as["free"]).ok(&got)
		require.Equal(t, 1, got.Accepted, "the rejected event was not stored")
	}
}

func TestOneForeignSourceRejectsAWholeBatch(t *testing.T) {
	s := newSurface(t)
	s.Put(orders())
	as := s.withEntries(map[string]string{"shop": `allow: ["producer:orders source=/s"]`})
	for _, id := range []string{"a", "b"} {
		body := strings.Replace(batch("a", "b"), `"`+id+`","source":"/s"`, `"`+id+`","source":"/other"`, 1)
		for _, query := range []string{"", "?source=/s&offset=1:1"} {
			s.call("POST", ordersPath+query, body, batchType, as["shop"]).problem(403, "forbidden")
		}
	}
	require.Zero(t, accepted(t, s))
}

func TestAQueryCannotLendACallerTheRightsOfAnotherChannel(t *testing.T) {
	s := newSurface(t)
	s.Put(orders())
	as := s.withEntries(map[string]string{"bills": `allow: ["producer:bills", "consumer:bills"]`})
	s.call("POST", ordersPath+"?channel=bills", batch("a"), batchType, as["bills"]).problem(403, "forbidden")
	s.call("GET", ordersPath+"?channel=bills", "", as["bills"]).problem(403, "forbidden")
}

func TestAConsumerSeesAllOffsetsOnlyOfItsOwnChannel(t *testing.T) {
	s := newSurface(t)
	s.Put(orders())
	s.call("POST", ordersPath+"?source=erp&offset=1:1", "[]", batchType).ok(nil)
	as := s.withEntries(map[string]string{
		"orders": `allow: ["producer:orders source=shop", "consumer:orders"]`,
		"bills":  `allow: ["producer:orders source=shop", "consumer:bills"]`,
	})
	for name, header := range as {
		require.Equal(t, name == "orders", strings.Contains(s.call("GET", "/v1/channels/orders/offsets", "", header).ok(nil).body, "erp"), name)
	}
}

func TestARequestWithoutEventsCountsAsOneForTheQuota(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSurface(t)
		s.Put(orders())
		as := s.withEntries(map[string]string{"few": `allow: ["producer:orders"], quota: {events: 1}`})
		for _, offset := range []string{"1:1", "2:2"} {
			s.call("POST", ordersPath+"?source=s&offset="+offset, "[]", batchType, as["few"]).ok(nil)
		}
		s.call("POST", ordersPath+"?source=s&offset=3:3", "[]", batchType, as["few"]).problem(429, "quota-exceeded")
	})
}
