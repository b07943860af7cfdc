package kafka

import (
	"crypto/tls"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"penstock/connect/internal/suite"
	"penstock/plugin"
)

func (b *brokers) failures(c plugin.Checker, config suite.Map) (text string) {
	for _, f := range c.Check(b.ctx, instance(b.t, config, 0)) {
		if !f.Ok {
			text += f.Subject + ": " + f.Detail + "\n"
		}
	}
	return text
}

func loginAs(mechanism, password string) suite.Map {
	return suite.Map{"sasl": suite.Map{"mechanism": mechanism, "username": "app", "password": suite.Secret(password)}}
}

func TestEachMechanismLogsInOverMutualTLS(t *testing.T) {
	t.Parallel()
	cert, key := suite.Certificate(t, "kafka")
	pair, err := tls.X509KeyPair([]byte(cert), []byte(key))
	require.NoError(t, err)
	for _, mechanism := range []string{"PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"} {
		b := startBrokers(t, kfake.EnableSASL(), kfake.Superuser(mechanism, "app", "hunter2"),
			kfake.TLS(&tls.Config{Certificates: []tls.Certificate{pair}, ClientAuth: tls.RequireAnyClientCert}))
		config := b.sinkConfig().With(loginAs(mechanism, "hunter2")).With(suite.Map{"tls": suite.Map{"ca": cert, "cert": cert, "key": key}})
		require.Empty(t, b.failures(Sink{}, config))
		require.Nil(t, b.TopicInfo("penstock-marks"), "a check changes nothing")
		require.Contains(t, b.failures(Sink{}, config.With(loginAs(mechanism, "mistyped"))), "connect and log in")
		require.Contains(t, b.failures(Sink{}, config.With(suite.Map{"tls": suite.Map{}})), "unknown authority")
	}
}

func TestCheckNamesTheProblemInKafkasTerms(t *testing.T) {
	t.Parallel()
	b := startBrokers(t)
	require.Empty(t, b.failures(Source{}, b.sourceConfig()))
	require.Contains(t, b.failures(Source{}, b.sourceConfig().With(suite.Map{"topics": []string{"x"}})), "topic x: UNKNOWN_TOPIC")
	require.Contains(t, b.failures(Source{}, b.sourceConfig().With(suite.Map{"start": "now"})), `start: "now" is not one of`)
	require.NoError(t, b.CreateTopic("penstock-marks", 1, nil))
	require.Contains(t, b.failures(Sink{}, b.sinkConfig()), "cleanup.policy=delete")

	b = startBrokers(t, kfake.EnableSASL(), kfake.EnableACLs(), kfake.User("PLAIN", "app", "hunter2", kfake.ACL{
		Resource: kmsg.ACLResourceTypeTopic, Name: topic, Pattern: kmsg.ACLResourcePatternTypeLiteral, Operation: kmsg.ACLOperationRead, Allow: true,
	}))
	require.Empty(t, b.failures(Source{}, b.sourceConfig().With(loginAs("PLAIN", "hunter2"))))
	denied := b.failures(Sink{}, b.sinkConfig().With(loginAs("PLAIN", "hunter2")))
	require.Contains(t, denied, "topic orders: no ACL allows WRITE")
	require.Contains(t, denied, "TRANSACTIONAL_ID_AUTHORIZATION_FAILED")
}
