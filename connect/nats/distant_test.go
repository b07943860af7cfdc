package nats

import (
	"testing"

	"penstock/connect/internal/suite"
)

func distantSink(s *server) suite.Distant {
	proxy := suite.NewProxy(s.t, s.addr)
	proxy.Delay(suite.RoundTrip)
	config := s.config(suite.Map{"subject": "s.a", "servers": []string{proxy.Addr}})
	return suite.Distant{Connector: "nats", Config: config, Semantics: "at-least-once", Order: "none"}
}

func TestTheSinkTakesABacklogToADistantServerInFewAttempts(t *testing.T) {
	t.Parallel()
	distantSink(startServer(t, nil)).DrainsInFewAttempts(t)
}

func BenchmarkDistantNATS(b *testing.B) {
	b.Run("none", func(b *testing.B) { distantSink(startServer(b, nil)).Benchmark(b) })
}
