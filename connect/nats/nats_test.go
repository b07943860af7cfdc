package nats

import (
	"fmt"
	"strings"
	"testing"

	"github.com/nats-io/nkeys"
	"github.com/stretchr/testify/require"

	"penstock/connect/internal/suite"
	"penstock/plugin"
)

// readAfter opens a source after a committed batch, which may be nil, and reads one record.
func (s *server) readAfter(committed *plugin.SourceBatch, config suite.Map) (*plugin.SourceBatch, error) {
	source, err := Source{}.Open(s.t.Context(), &plugin.OpenSourceRequest{
		Instance: suite.Instance(s.t, s.config(config)), Checkpoint: committed.GetCheckpoint(), Offsets: committed.GetOffsets(),
	})
	if err != nil {
		return nil, err
	}
	defer source.Close()
	return source.Read(s.t.Context(), &plugin.ReadRequest{MaxRecords: 1, MaxBytes: 1 << 20, MaxWaitMs: 60_000})
}

func TestSourceSkipsNothingSilently(t *testing.T) {
	s := startServer(t, suite.Map{"max_msgs": 2})
	read := func(committed *plugin.SourceBatch, config suite.Map, want string) *plugin.SourceBatch {
		batch, err := s.readAfter(committed, config)
		require.NoError(t, err)
		require.Equal(t, want, string(batch.Records[0].Event.Data))
		return batch
	}
	s.must("s.a", "1")
	first := read(nil, nil, "1")
	s.must("s.a", "2", "3", "4")
	s.must("s.b", "5")
	_, err := s.readAfter(first, nil)
	require.ErrorContains(t, err, "sequences 2 to 3 were removed")
	read(first, suite.Map{"skip_missing": true}, "4")
	read(first, suite.Map{"subjects": []string{"s.b"}}, "5")

	s.must("$JS.API.STREAM.DELETE.S", "")
	s.createStream(nil)
	_, err = s.readAfter(first, nil)
	require.ErrorIs(t, err, errReplaced)
	s.must("s.a", "6", "7")
	_, err = s.readAfter(first, nil)
	require.ErrorIs(t, err, errReplaced)
	require.NotEqual(t, first.Records[0].Event.Id, read(nil, nil, "6").Records[0].Event.Id)
}

func TestSinkDropsARepeatButNotAReplayJob(t *testing.T) {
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
	user, err := nkeys.CreateUser()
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
