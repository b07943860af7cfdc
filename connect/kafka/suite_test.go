package kafka

import (
	"fmt"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/connect/internal/kafkatest"
	"penstock/connect/internal/suite"
)

// The first bytes of two requests: API key, version, and the high half of the correlation id.
const (
	fetchRequest  = "\x00\x01\x00\x12\x00\x00"
	endTxnRequest = "\x00\x1a\x00\x05\x00\x00"
)

func startSystem(t *testing.T, config func(*brokers) suite.Map, lostRequest string) (*brokers, suite.System) {
	parallel(t)
	b := topicIn(t, kafkatest.Start(t, kafkatest.Options{Proxy: true}), 3, "max.message.bytes=20000")
	return b, suite.System{
		Connector:        "kafka",
		Config:           config(b).With(b.loginAs("PLAIN", kafkatest.User, kafkatest.Password)),
		WrongCredentials: b.loginAs("PLAIN", kafkatest.User, "mistyped"),
		Denied:           "SASL_AUTHENTICATION_FAILED",
		Stop:             b.Brokers[0].Stop,
		Start:            func() { b.Brokers[0].Start(t); b.AwaitLeaders() },
		LoseResponse:     func() { b.Proxy.LoseResponse(lostRequest) },
	}
}

// kcat shares no code with the connector or the broker.
func (b *brokers) kcat(stdin string, args ...string) (string, error) {
	cmd := exec.CommandContext(b.ctx, "kcat", append(args, "-b", b.Addr, "-t", b.Name, "-q")...)
	cmd.Stdin = strings.NewReader(stdin)
	out, err := cmd.CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("kcat: %w: %s", err, out)
	}
	return string(out), nil
}

func TestSourcePassesTheFaultSuite(t *testing.T) {
	b, system := startSystem(t, (*brokers).sourceConfig, fetchRequest)
	system.Config["content_type"] = "application/json"
	write := func(lines string) error {
		_, err := b.kcat(lines, "-P", "-K", " ")
		return err
	}
	suite.Source{
		System: system,
		Write: func(numbers []int) error {
			var lines strings.Builder
			for _, n := range numbers {
				fmt.Fprintf(&lines, "%d {\"n\":%[1]d}\n", n)
			}
			return write(lines.String())
		},
		WriteBad: func() error { return write("k {\xff\n") },
	}.Run(t)
}

func TestSinkPassesTheFaultSuite(t *testing.T) {
	b, system := startSystem(t, (*brokers).sinkConfig, endTxnRequest)
	suite.Sink{
		System:   system,
		Exact:    true,
		Rejected: suite.Map{"data": noise(30000)},
		IDs: func() (ids []string) {
			headers, err := b.kcat("", "-C", "-e", "-f", `%h\n`, "-X", "isolation.level=read_committed")
			require.NoError(t, err)
			for _, m := range regexp.MustCompile(`ce_id=([^,]*)`).FindAllStringSubmatch(headers, -1) {
				ids = append(ids, m[1])
			}
			return ids
		},
	}.Run(t)
}

func TestKafkaConformsToTheProtocol(t *testing.T) {
	b := startBrokers(t)
	for p := range int32(3) {
		b.Produce(p, "1", "2", "3", "4")
	}
	suite.Conform(t, "kafka", "source", b.sourceConfig())
	suite.Conform(t, "kafka", "sink", b.sinkConfig())
}
