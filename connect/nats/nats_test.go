package nats

import (
	"fmt"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nkeys"
	"github.com/stretchr/testify/require"

	"penstock/connect/internal/suite"
	"penstock/plugin"
)

func TestSinkDropsADuplicateButNotAReplayJob(t *testing.T) {
	s := startServer(t, nil)
	sink := suite.OpenSink(t, Sink{}, suite.Instance(t, s.config(suite.Map{"subject": "s.a"})))
	batch := suite.Batch(1, "1", `"`+strings.Repeat("x", 1<<20)+`"`, "3")
	batch.Ordered = true
	require.Equal(t, "delivered poison delivered", suite.Deliver(t, sink, batch))
	require.Equal(t, "already_there poison already_there", suite.Deliver(t, sink, batch))
	batch.Job = "job"
	require.Equal(t, "delivered poison delivered", suite.Deliver(t, sink, batch))
	require.Equal(t, []string{"1", "3", "1", "3"}, s.ids())
}

// The test imitates how a replicated stream of NATS 2.10 responds to the retry of a message that it has rejected.
func TestADuplicateWithoutASequenceNumberIsNotDelivered(t *testing.T) {
	s := startServer(t, nil)
	opened := suite.OpenSink(t, Sink{}, suite.Instance(t, s.config(suite.Map{"subject": "s.a"}))).(*sink)

	opened.config.Subject = "imitated"
	_, err := opened.session.conn.Subscribe("imitated", func(m *nats.Msg) {
		_ = m.Respond([]byte(`{"stream":"S","seq":0,"duplicate":true}`))
	})
	require.NoError(t, err)

	require.Equal(t, "transient", suite.Deliver(t, opened, suite.Batch(1, "1")))
}

func TestARaisedMaxPayloadIsNoticed(t *testing.T) {
	s := newServer(t, "authorization: {users: [{user: app, password: hunter2}], timeout: 30}\nmax_payload: 10000") // a reload keeps their connections
	s.start()
	s.createStream(nil)
	sink := suite.OpenSink(t, Sink{}, suite.Instance(t, s.config(suite.Map{"subject": "s.a"})))
	batch := suite.Batch(1, `"`+strings.Repeat("x", 20000)+`"`, "2")
	require.Equal(t, "poison delivered", suite.Deliver(t, sink, batch))
	s.reload("max_payload: 10000", "max_payload: 30000")
	require.Equal(t, "delivered already_there", suite.Deliver(t, sink, batch))
}

func TestCheckSaysThatItHasNotTriedToPublish(t *testing.T) {
	s := startServer(t, nil)
	findings := Sink{}.Check(t.Context(), suite.Instance(t, s.config(suite.Map{"subject": "s.a"})))
	require.True(t, findings[len(findings)-1].Warning)
}

func TestAReplicatedStreamNeedsNATS211(t *testing.T) {
	for _, version := range []string{"2.9.25", "2.10.29"} {
		require.ErrorContains(t, checkVersion(version, 3), "needs NATS 2.11")
		require.NoError(t, checkVersion(version, 1))
	}
	for _, version := range []string{"2.11.0-RC.1", "2.15.3", "3.0.0", ""} {
		require.NoError(t, checkVersion(version, 3))
	}
}

func TestCheckNamesAFilterThatMatchesNothing(t *testing.T) {
	s := startServer(t, nil)
	require.Empty(t, suite.Problems(t, Source{}, s.config(suite.Map{"subjects": []string{"s.a", "*.b", ">"}})))
	for _, filter := range []string{"s", "t.a", "t.>"} {
		require.Contains(t, suite.Problems(t, Source{}, s.config(suite.Map{"subjects": []string{"s.a", filter}})), "subjects[1] is "+filter)
	}
}

func TestCheckNamesTheSettingToChange(t *testing.T) {
	s := startServer(t, suite.Map{"retention": "workqueue"})
	s.createConsumer(suite.Map{"max_deliver": 5})
	require.Contains(t, suite.Problems(t, Source{}, s.config(nil)), "set consumer")
	require.Contains(t, suite.Problems(t, Source{}, s.config(suite.Map{"consumer": "C"})), "max_deliver")
	require.Contains(t, suite.Problems(t, Sink{}, s.config(suite.Map{"subject": "other"})), "do not include other")
	require.Contains(t, suite.Problems(t, Sink{}, s.config(suite.Map{"subject": "s.a", "duplicate_window": "1h"})), "duplicate_window is 2m")
	_, err := Sink{}.Open(t.Context(), suite.Instance(t, s.config(suite.Map{"subject": "s.a", "password": "mistyped"})))
	require.Equal(t, plugin.ClassAuth, plugin.ClassOf(err))
}

func TestLogsInByTokenNKeyOrClientCertificate(t *testing.T) {
	user, err := nkeys.CreateUser(nkeys.AlgEd25519)
	require.NoError(t, err)
	public, _ := user.PublicKey()
	seed, _ := user.Seed()
	cert, key := suite.Certificate(t, "app")
	mutualTLS := fmt.Sprintf("tls: {cert_file: %q, ca_file: %[1]q, key_file: %q, verify: true, timeout: 30}", file(t, cert), file(t, key))
	for settings, login := range map[string]suite.Map{
		"authorization: {token: hunter2}":                  {"token": "hunter2"},
		"authorization: {users: [{nkey: " + public + "}]}": {"private_key": string(seed)},
		mutualTLS: {"tls": suite.Map{"ca": cert, "cert": cert, "key": key}},
	} {
		s := newServer(t, settings)
		s.start()
		anonymous := suite.Map{"servers": []string{s.addr}, "stream": "S"}
		require.Contains(t, suite.Problems(t, Source{}, anonymous), "connect to")
		require.Contains(t, suite.Problems(t, Source{}, anonymous.With(login)), "stream not found")
	}
}
