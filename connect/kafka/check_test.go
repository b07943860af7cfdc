package kafka

import (
	"cmp"
	"errors"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"

	"penstock/connect/internal/kafkatest"
	"penstock/connect/internal/suite"
	"penstock/plugin"
)

func (b *brokers) findings(c plugin.Checker, config suite.Map, wanted func(*plugin.Finding) bool) (text string) {
	for _, f := range c.Check(b.ctx, instance(b.t, config, 0)) {
		if wanted(f) {
			text += f.Subject + ": " + f.Detail + "\n"
		}
	}
	return text
}

func (b *brokers) failures(c plugin.Checker, config suite.Map) string {
	return b.findings(c, config, func(f *plugin.Finding) bool { return !f.Ok })
}

// awaitProblems waits until the failures contain want, or until there are none for "". ACLs take a moment to apply.
func (b *brokers) awaitProblems(c plugin.Checker, config suite.Map, want string) {
	b.t.Helper()
	suite.Eventually(b.t, "the finding "+want, func() error {
		if got := b.failures(c, config); !strings.Contains(got, want) || (want == "" && got != "") {
			return errors.New("the failures are: " + got)
		}
		return nil
	})
}

func (b *brokers) loginAs(mechanism, user, password string) suite.Map {
	return suite.Map{"brokers": []string{b.SASLAddr}, "sasl": suite.Map{"mechanism": mechanism, "username": user, "password": suite.Secret(password)}}
}

func (b *brokers) setPassword(user string, mechanism kadm.ScramMechanism) {
	resp, err := b.Admin.AlterUserSCRAMs(b.ctx, nil, []kadm.UpsertSCRAM{{User: user, Mechanism: mechanism, Iterations: 4096, Password: kafkatest.Password}})
	require.NoError(b.t, cmp.Or(err, resp.Error()))
}

// newUser returns the login of a user without ACLs, who has the name of the topic.
func (b *brokers) newUser() suite.Map {
	b.setPassword(b.Name, kadm.ScramSha256)
	return b.loginAs("SCRAM-SHA-256", b.Name, kafkatest.Password)
}

func (b *brokers) allow(acls *kadm.ACLBuilder) {
	_, err := b.Admin.CreateACLs(b.ctx, acls.Allow("User:"+b.Name))
	require.NoError(b.t, err)
}

func TestEachMechanismLogsInOverMutualTLS(t *testing.T) {
	b := startBrokers(t)
	b.setPassword(kafkatest.User, kadm.ScramSha256)
	b.setPassword(kafkatest.User, kadm.ScramSha512)
	secure := suite.Map{"brokers": []string{b.TLSAddr}, "tls": suite.Map{"ca": b.Cert, "cert": b.Cert, "key": b.Key}}
	for _, mechanism := range []string{"PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"} {
		config := func(password string) suite.Map {
			return b.sinkConfig().With(b.loginAs(mechanism, kafkatest.User, password)).With(secure)
		}
		b.awaitProblems(Sink{}, config(kafkatest.Password), "")
		require.Contains(t, b.failures(Sink{}, config("mistyped")), "SASL_AUTHENTICATION_FAILED")
		require.Contains(t, b.failures(Sink{}, config(kafkatest.Password).With(suite.Map{"tls": suite.Map{}})), "unknown authority")
	}
	topics, err := b.Admin.ListTopics(b.ctx)
	require.NoError(t, err)
	require.False(t, topics.Has(b.marksTopic()), "a check changes nothing")
	ids, err := b.Admin.ListTransactions(b.ctx, nil, nil)
	require.NoError(t, err)
	require.NotContains(t, ids, b.Name+"/check")
}

func TestCheckNamesTheProblemInKafkasTerms(t *testing.T) {
	b := startBrokers(t)
	require.Empty(t, b.failures(Source{}, b.sourceConfig()))
	require.Contains(t, b.failures(Source{}, b.sourceConfig().With(suite.Map{"topics": []string{"x"}})), "topic x: UNKNOWN_TOPIC")
	require.Contains(t, b.failures(Source{}, b.sourceConfig().With(suite.Map{"start": "now"})), `start: "now" is not one of`)
	require.Contains(t, b.failures(Sink{}, b.sinkConfig().With(suite.Map{"marks_topic": b.NewTopic(t, 1).Name})), "cleanup.policy=delete")
}

func TestCheckNamesEachMissingACLOrSaysThatItCannotTell(t *testing.T) {
	b := startBrokers(t)
	login := b.newUser()
	sink, source := b.sinkConfig().With(login), b.sourceConfig().With(login).With(suite.Map{"group": b.Name})
	on := func(operation kadm.ACLOperation) *kadm.ACLBuilder {
		return kadm.NewACLs().ResourcePatternType(kadm.ACLPatternLiteral).Operations(operation)
	}
	b.allow(on(kadm.OpDescribe).Topics(b.Name, b.marksTopic()).TransactionalIDs(b.Name + "/check").Groups(b.Name))
	for _, step := range []struct {
		missing string
		acl     *kadm.ACLBuilder
	}{
		{b.Name + ": no ACL allows WRITE", on(kadm.OpWrite).Topics(b.Name)},
		{b.Name + ": no ACL allows DESCRIBE_CONFIGS", on(kadm.OpDescribeConfigs).Topics(b.Name)},
		{"marks: no ACL allows READ, WRITE, DESCRIBE_CONFIGS", on(kadm.OpRead).Topics(b.marksTopic())},
		{"marks: no ACL allows WRITE", on(kadm.OpWrite).Topics(b.marksTopic())},
		{"marks: no ACL allows DESCRIBE_CONFIGS", on(kadm.OpDescribeConfigs).Topics(b.marksTopic())},
		{"marks: create topic", on(kadm.OpCreate).Topics(b.marksTopic())},
		{"transactional id: no ACL allows WRITE", on(kadm.OpWrite).TransactionalIDs(b.Name + "/").ResourcePatternType(kadm.ACLPatternPrefixed)},
	} {
		b.awaitProblems(Sink{}, sink, step.missing)
		b.allow(step.acl)
	}
	b.awaitProblems(Sink{}, sink, "")
	require.Contains(t, b.findings(Sink{}, sink, (*plugin.Finding).GetWarning), "transaction_timeout: not tested")
	require.Equal(t, "D", b.deliver(b.sinkWith(1, login), batchOf(1)), "these ACLs are enough")

	b.allow(on(kadm.OpRead).Topics(b.Name))
	b.awaitProblems(Source{}, source, "no ACL allows READ on this group")
	b.allow(on(kadm.OpRead).Groups(b.Name))
	b.awaitProblems(Source{}, source, "")
}

func TestCheckWarnsThatTombstonesExpire(t *testing.T) {
	b := startBrokers(t, "cleanup.policy=compact", "delete.retention.ms=1234")
	require.Contains(t, b.findings(Source{}, b.sourceConfig(), (*plugin.Finding).GetWarning), "delete.retention.ms, which is 1234")
}
