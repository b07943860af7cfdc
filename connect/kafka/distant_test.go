package kafka

import (
	"testing"

	"penstock/connect/internal/kafkatest"
	"penstock/connect/internal/suite"
)

// distantSink returns a sink for a new topic of a broker whose proxy is its advertised address.
func distantSink(t testing.TB, cluster *kafkatest.Cluster, order string) suite.Distant {
	b := topicIn(t, cluster, 3)
	cluster.Proxy.Delay(suite.RoundTrip)
	config := b.sinkConfig().With(b.loginAs("PLAIN", kafkatest.User, kafkatest.Password))
	return suite.Distant{Connector: "kafka", Config: config, Semantics: "exactly-once", Order: order}
}

func TestTheSinkTakesABacklogToADistantBrokerInFewTransactions(t *testing.T) {
	parallel(t)
	distantSink(t, kafkatest.Start(t, kafkatest.Options{Proxy: true}), "total").DrainsInFewAttempts(t)
}

func BenchmarkDistantKafka(b *testing.B) {
	cluster := kafkatest.Start(b, kafkatest.Options{Proxy: true})
	for _, order := range []string{"none", "key", "total"} {
		b.Run(order, func(b *testing.B) { distantSink(b, cluster, order).Benchmark(b) })
	}
}
