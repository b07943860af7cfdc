package nats

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/connect/internal/suite"
)

func (s *server) lengthOf(stream string) int {
	return s.must("$JS.API.STREAM.INFO."+stream, "")[0].State.Messages
}

func TestAnotherStreamAcceptsCopiesOfTheSinksMessages(t *testing.T) {
	s := startServer(t, suite.Map{"republish": suite.Map{"src": "s.>", "dest": "copy.>"}})
	s.must("$JS.API.STREAM.CREATE.COPY", `{"name": "COPY", "subjects": ["copy.>"]}`)

	sink := suite.OpenSink(t, Sink{}, suite.Instance(t, s.config(suite.Map{"subject": "s.a"})))
	require.Equal(t, "delivered delivered", suite.Deliver(t, sink, suite.Batch(1, "1", "2")))

	suite.Eventually(t, "the copies", func() error {
		if n := s.lengthOf("COPY"); n != 2 {
			return fmt.Errorf("there are %d", n)
		}
		return nil
	})
}

func TestAMessageThatAnotherStreamTakesIsNotDelivered(t *testing.T) {
	s := startServer(t, nil)
	sink := suite.OpenSink(t, Sink{}, suite.Instance(t, s.config(suite.Map{"subject": "s.a"})))
	s.must("$JS.API.STREAM.UPDATE.S", `{"name": "S", "subjects": ["elsewhere"]}`)
	s.must("$JS.API.STREAM.CREATE.OTHER", `{"name": "OTHER", "subjects": ["s.a"]}`)

	require.Equal(t, "transient", suite.Deliver(t, sink, suite.Batch(1, "1")))

	_, err := sink.Deliver(t.Context(), suite.Batch(2, "2"))
	require.ErrorContains(t, err, "do not include s.a")
	require.Equal(t, 1, s.lengthOf("OTHER"), "the sink sends nothing more there")
}

func TestCheckPromisesExactlyOnceOnlyForAStreamThatKeepsItsMessages(t *testing.T) {
	tests := []struct {
		stream suite.Map
		want   string
	}{
		{suite.Map{}, ""},
		{suite.Map{"max_msgs": 10, "discard": "new"}, ""},
		{suite.Map{"retention": "workqueue"}, "work queue"},
		{suite.Map{"retention": "interest"}, "interest retention"},
		{suite.Map{"storage": "memory"}, "memory storage"},
		{suite.Map{"max_msgs_per_subject": 1}, "max_msgs_per_subject"},
		{suite.Map{"max_bytes": 1 << 20}, "max_bytes"},
	}

	s := startServer(t, nil)
	for _, test := range tests {
		s.must("$JS.API.STREAM.DELETE.S", "")
		s.createStream(test.stream)
		s.createConsumer(suite.Map{})

		var warning string
		for _, f := range (Sink{}).Check(t.Context(), suite.Instance(t, s.config(suite.Map{"subject": "s.a"}))) {
			require.True(t, f.Ok, f.Detail)
			if f.Subject == "duplicates" && f.Warning {
				warning = f.Detail
			}
		}

		if test.want == "" {
			require.Empty(t, warning, test.stream)
		} else {
			require.Regexp(t, "not exactly once: .*"+test.want, warning)
		}
	}
}
