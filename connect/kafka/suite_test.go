package kafka

import (
	"fmt"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl/plain"

	"penstock/connect/internal/suite"
	"penstock/connect/internal/systems"
)

// The first bytes of two requests: API key, version, and the high half of the correlation id.
const (
	fetchRequest  = "\x00\x01\x00\x12\x00\x00"
	endTxnRequest = "\x00\x1a\x00\x05\x00\x00"
)

var asApp = kgo.SASL(plain.Auth{User: "app", Pass: "hunter2"}.AsMechanism())

func startSystem(t *testing.T, config func(*brokers) suite.Map, lostRequest string) (*brokers, suite.System) {
	systems.Only(t)
	t.Parallel()
	b, proxy := startBehindProxy(t, kfake.DataDir(t.TempDir()), kfake.EnableSASL(), kfake.Superuser("PLAIN", "app", "hunter2"))
	admitKcat(b)
	return b, suite.System{
		Connector: "kafka", Config: config(b).With(loginAs("PLAIN", "hunter2")),
		WrongCredentials: loginAs("PLAIN", "mistyped"), Denied: "SASL_AUTHENTICATION_FAILED",
		Stop: b.stop, Start: func() { b.start(); admitKcat(b) }, LoseAnswer: func() { proxy.LoseAnswer(lostRequest) },
	}
}

// admitKcat advertises version 0 of SaslHandshake, as Kafka does. librdkafka requires that, but uses version 1.
func admitKcat(b *brokers) {
	versions, err := kmsg.NewPtrApiVersionsRequest().RequestWith(b.ctx, b.client(asApp))
	require.NoError(b.t, err)
	for i, api := range versions.ApiKeys {
		if api.ApiKey == kmsg.SASLHandshake.Int16() {
			versions.ApiKeys[i].MinVersion = 0
		}
	}
	b.ControlKey(kmsg.ApiVersions.Int16(), func(req kmsg.Request) (kmsg.Response, error, bool) {
		b.KeepControl()
		resp := req.ResponseKind().(*kmsg.ApiVersionsResponse)
		resp.ApiKeys = versions.ApiKeys
		return resp, nil, req.(*kmsg.ApiVersionsRequest).ClientSoftwareName == "librdkafka"
	})
}

// kcat shares no code with the connector or the broker.
func (b *brokers) kcat(stdin string, args ...string) (string, error) {
	cmd := exec.CommandContext(b.ctx, "kcat", append(args, "-b", b.ListenAddrs()[0], "-t", topic, "-q",
		"-X", "security.protocol=SASL_PLAINTEXT", "-X", "sasl.mechanism=PLAIN", "-X", "sasl.username=app", "-X", "sasl.password=hunter2")...)
	cmd.Stdin = strings.NewReader(stdin)
	out, err := cmd.CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("kcat: %w: %s", err, out)
	}
	return string(out), nil
}

func TestSourcePassesTheFaultSuite(t *testing.T) {
	b, system := startSystem(t, (*brokers).sourceConfig, fetchRequest)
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
	_, err := kadm.NewClient(b.client(asApp)).AlterTopicConfigs(b.ctx, []kadm.AlterConfig{{Name: "max.message.bytes", Value: new("20000")}}, topic)
	require.NoError(t, err)
	suite.Sink{
		System: system, Exact: true, Refused: suite.Map{"data": strings.Repeat("x", 20000)},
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
	systems.Only(t)
	b := startBrokers(t)
	for p := range int32(3) {
		b.produce(p, "1", "2", "3", "4")
	}
	suite.Conform(t, "kafka", "source", b.sourceConfig())
	suite.Conform(t, "kafka", "sink", b.sinkConfig())
}
